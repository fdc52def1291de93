"""The unit files of the service for systemd, see systemd.service(5) and systemd.exec(5)."""

from collections.abc import Sequence
from pathlib import Path

from meshpacs.node.core.home import SERVICE_HOME

RUNNING = """\
Type=notify
ExecStart={line} up
ExecReload=/bin/kill -HUP $MAINPID
Restart=on-failure
RestartSec=5
TimeoutStartSec=10min
UMask=0077
"""

# Not `ProtectSystem=strict`: `copies export` writes to portable disks, wherever they are mounted.
# Not `MemoryDenyWriteExecute`: libffi, which Python uses, makes code at run time.
# Any program may ask for BBR once its module is loaded. The node also starts without it.
SYSTEM_UNIT = """\
[Unit]
Description=meshpacs node
Wants=network-online.target modprobe@tcp_bbr.service
After=network-online.target remote-fs.target modprobe@tcp_bbr.service
RequiresMountsFor={home}
ConditionPathExists=|{home}/mesh.json
ConditionPathExists=|{home}/.local/share/meshpacs/mesh.json

[Service]
User=meshpacs
{running}\
AmbientCapabilities=CAP_NET_BIND_SERVICE
CapabilityBoundingSet=CAP_NET_BIND_SERVICE
LockPersonality=yes
NoNewPrivileges=yes
PrivateDevices=yes
PrivateTmp=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHome=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectSystem=full
RestrictAddressFamilies=AF_INET AF_INET6 AF_NETLINK AF_UNIX
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service

[Install]
WantedBy=multi-user.target
"""

USER_UNIT = """\
[Unit]
Description=meshpacs node

[Service]
Environment={home}
{running}
[Install]
WantedBy=default.target
"""


def system_unit(program: Sequence[str]) -> str:
    """The service of a host, with the user `meshpacs`."""
    return SYSTEM_UNIT.format(home=SERVICE_HOME, running=RUNNING.format(line=_line(program)))


def user_unit(program: Sequence[str], home: Path) -> str:
    """The service of a user, whose node is in `home`."""
    return USER_UNIT.format(
        home=_quoted(f"MESHPACS_HOME={home}"), running=RUNNING.format(line=_line(program))
    )


def _line(program: Sequence[str]) -> str:
    # systemd replaces variables, such as $HOME, in all words but the first.
    words = [program[0], *(word.replace("$", "$$") for word in program[1:])]
    return " ".join(_quoted(word) for word in words)


def _quoted(word: str) -> str:
    """A word in a unit file; `%` begins a specifier there."""
    word = word.replace("\\", "\\\\").replace('"', '\\"').replace("%", "%%")
    return f'"{word}"' if not word.isascii() or any(c in word for c in " \\\"';") else word
