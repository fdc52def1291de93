// Sends one HL7 message to a port of this host, and prints MSA-1 as that library reads it.
//
//     node hl7_sender.js simple-hl7|medplum PORT ENCODING MESSAGE

const [program, port, encoding, text] = process.argv.slice(2);
const address = { host: "127.0.0.1", port: Number(port) };

function finish(code) {
  process.stdout.write(`${code}\n`, () => process.exit(0));
}

if (program === "simple-hl7") {
  const hl7 = require("simple-hl7");
  const callback = (error, ack) => finish(error || ack.getSegment("MSA").getField(1));
  hl7.Server.createTcpClient({ ...address, callback }).send(new hl7.Parser().parse(text));
} else {
  globalThis.WebSocket ??= class {}; // the library names it, and Node.js 20 lacks it
  const { Hl7Message } = require("@medplum/core");
  const { Hl7Client } = require("@medplum/hl7");
  new Hl7Client({ ...address, encoding })
    .sendAndWait(Hl7Message.parse(text))
    .then((ack) => finish(ack.getSegment("MSA").getField(1)));
}
