// `node hl7_receiver.js simple-hl7|medplum PORT`: acknowledges each message on loopback, and prints
// a line of JSON with the fields as that library has split them.

const [library, port] = process.argv.slice(2);
const address = { host: "127.0.0.1", port: Number(port) };
const print = (message) => console.log(JSON.stringify(message));

if (library === "simple-hl7") {
  const server = require("simple-hl7").Server.createTcpServer((error, request, response) => {
    if (error) return; // the sender was killed
    const { msg } = request;
    print({
      id: msg.header.getField(8),
      family: msg.getSegment("PID").getComponent(5, 1),
      placer: msg.getSegment("OBR").getField(2),
      status: msg.getSegment("OBR").getField(25),
      values: msg.getSegments("OBX").map((each) => each.getField(5)),
    });
    response.end();
  });
  server.start(address);
} else {
  const { Hl7Connection } = require("@medplum/hl7");
  const server = require("net").createServer((socket) => {
    const connection = new Hl7Connection(socket);
    connection.addEventListener("message", ({ message }) => {
      print({
        id: String(message.header.getField(10)),
        family: message.getSegment("PID").getComponent(5, 1),
        placer: String(message.getSegment("OBR").getField(2)),
        status: String(message.getSegment("OBR").getField(25)),
        values: message.getAllSegments("OBX").map((each) => String(each.getField(5))),
      });
      connection.send(message.buildAck());
    });
  });
  server.listen(address);
}
