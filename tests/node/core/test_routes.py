"""Routes are defined by signatures, so a renamed parameter or part would break API clients."""

from pathlib import Path
from typing import get_type_hints

from meshpacs.node.core.routes import Route
from meshpacs.web.admin_api import ROUTES, admin_app
from route_tables import described_keys
from tests.node.whole_nodes import local_mesh

RELEASED = Path(__file__).parents[2] / "web" / "released_routes.txt"
LINES = {line for line in RELEASED.read_text("utf-8").splitlines() if not line.startswith("#")}

ADDED = ", not_ticked: [text, …] = []"
"""An optional key that a released object has got since."""


def name_of(route: Route) -> str:
    return f"{route.method} {route.path}"


def heading(route: Route) -> str:
    return name_of(route) + (f" -> {route.last_event}" if route.last_event else "")


def key_lines(route: Route) -> set[str]:
    keys = described_keys(route.body_type)
    return {f"{name_of(route)} {key}: {kind.replace(ADDED, '')}" for key, kind in keys.items()}


def test_released_routes_keep_their_keys_types_defaults_and_last_events() -> None:
    served = {line for route in ROUTES for line in (heading(route), *key_lines(route))}
    assert LINES - served == set()


def test_a_new_key_of_a_released_route_is_optional() -> None:
    new = {line for route in ROUTES if heading(route) in LINES for line in key_lines(route)} - LINES
    assert [line for line in new if " = " not in line] == []


def test_no_route_is_defined_twice() -> None:
    assert len({*map(name_of, ROUTES)}) == len(ROUTES)


async def test_a_handler_asks_only_for_parts_that_the_node_has_with_that_type(tmp_path) -> None:
    async with local_mesh(tmp_path) as mesh:
        node = (await mesh.founder()).service
    parts = {name: type(part) for name, part in vars(node).items()}
    others = {"node", "names", "body", *get_type_hints(admin_app)}
    for route in ROUTES:
        given = others | ({"send"} if route.last_event else set())
        given |= {"upload"} if route.upload else set()
        for name in route.parts.keys() - given:
            assert parts.get(name) is route.parts[name], f"{name_of(route)}: {name}"


def test_query_parameters_are_optional_texts() -> None:
    for route in ROUTES:
        if route.method == "GET" or route.upload:
            kinds = set(described_keys(route.body_type).values())
            assert kinds <= {'text = ""', "text or null = null"}, name_of(route)
