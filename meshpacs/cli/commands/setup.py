"""`meshpacs setup`: creates a node in the browser, and runs it."""

from functools import partial

import click

from meshpacs.cli.node_command import upgrade_if_needed
from meshpacs.cli.node_imports import import_node
from meshpacs.cli.options import home_option
from meshpacs.cli.output import print_lines, warning
from meshpacs.node.core.home import Home

COMMANDS = {"Node": {"setup": "Create a node in the browser, and run it."}}

OPEN = """\
Open this address in a browser on this computer. It works once, within 15 minutes:

  {url}

From another computer, first forward the port: ssh -L {port}:127.0.0.1:{port} HOST"""


@click.command()
@home_option
def setup(home: Home) -> int:
    """Create a node in the browser, and run it.

    Prints an address with a one-time key. There you name the clinic, create a mesh or paste an
    invite, create the first user and connect the first modality. Then the command continues as
    `meshpacs up` does, but shows only warnings: the log goes to logs/meshpacs.log in the home. If
    it is interrupted, repeat it: it continues.
    """
    import_node()
    from urllib.parse import urlsplit

    import trio

    from meshpacs.cli.supervisor import RotatingLog
    from meshpacs.common.sqlite_library import check_sqlite
    from meshpacs.daemon import Process, serve
    from meshpacs.node.core.config_file import ConfigFile, load_config
    from meshpacs.node.core.logs import log_warnings_without_text, only_warnings_shown, set_up_logs
    from meshpacs.web.page.setup.setup import Step, next_step
    from meshpacs.web.setup_server import serve_setup

    def show(url: str) -> None:
        print_lines(OPEN.format(url=url, port=urlsplit(url).port))

    check_sqlite()
    upgrade_if_needed(home)
    with home.lock():  # refuses a running node, and creates the folder
        is_done = next_step(home) is Step.DONE
    set_up_logs("warning", "auto")
    log_warnings_without_text()
    process = Process()
    if not is_done:
        try:
            process.sessions, port = trio.run(serve_setup, home, show)
        except (KeyboardInterrupt, BaseExceptionGroup) as error:
            # Before Python 3.11.4, `except*` would put the `Abort` into a group.
            if isinstance(error, BaseExceptionGroup) and not error.subgroup(KeyboardInterrupt):
                raise
            print_lines(warning("\nInterrupted. `meshpacs setup` continues here."))
            raise click.Abort from None
        web = load_config(home.config).web_listen
        process.web = {web: f"{web.rpartition(':')[0]}:{port}"}
    config = ConfigFile(home.config)
    print_lines(f"The node is set up, and starts. Next time, use `{home.start_command}`.")
    print_lines(f"Only warnings are shown here. The whole log is in {home.service_log}.")
    set_up_logs(config.config.log_level, config.config.log_format)
    with only_warnings_shown(RotatingLog(home.service_log).write):
        trio.run(partial(serve, home, config, process=process))
    return 0
