"""`QueryMeaning`: what a member's hidden query means at this node (PROTOCOL 5.15)."""

from datetime import date

from meshpacs.common.ids import NodeId
from meshpacs.common.structs import Component, replace
from meshpacs.node.core.context import NodeContext
from meshpacs.node.hiding import hidden_queries
from meshpacs.node.hiding.name_exchange import GROUPS
from meshpacs.node.readers.grants import Grants
from meshpacs.query.naming import BIRTH_DATE
from meshpacs.query.query import Query, QueryRefused


class QueryMeaning(Component):
    _context: NodeContext
    _grants: Grants

    def query_to_search(self, query: Query, asker: NodeId) -> Query:
        """The true query for a partner. For a non-partner, the outer one with its birth dates.

        Raises:
            QueryRefused: this node is listed as a partner, but cannot open the envelope.
        """
        context = self._context
        if (hidden := query.hidden) is None:
            return query
        if context.node in hidden.partners:
            link = context.stored_identity.identity.link
            position = hidden.partners.index(context.node)
            true_query = hidden_queries.open_envelope(
                hidden.envelope, position, asker, public=link.public, private=link.private
            )
            if true_query is None:
                raise QueryRefused("The envelope of the query cannot be opened.")
            return true_query
        keys = dict(query.keys)
        if hidden.own_studies:
            keys[BIRTH_DATE] = ()
        elif days := self.granted_days(query, asker):
            keys[BIRTH_DATE] = tuple(f"{date.fromordinal(day):%Y%m%d}" for day in days)
        return replace(query, keys=tuple(sorted(keys.items())), named=None)

    def granted_days(self, query: Query, asker: NodeId) -> list[int]:
        """The birth days in a query's groups for which its asker has a grant.

        That includes earlier names, so a prior from before a marriage stays in the timeline.
        """
        groups = set(query.hidden.groups if query.hidden else ())
        return sorted(self._grants.birth_days(asker, lambda day: day % GROUPS in groups))
