"""Routes are defined by the signatures of their handlers."""

from typing import get_type_hints

from meshpacs.node.core.routes import Route
from meshpacs.web.admin_api import ROUTES, admin_app
from route_tables import described_keys
from tests.node.whole_nodes import local_mesh


def name_of(route: Route) -> str:
    return f"{route.method} {route.path}"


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
