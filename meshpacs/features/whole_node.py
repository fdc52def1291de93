"""`WholeNode`: a node with all features. This is the one list of them."""

from meshpacs.features.attachments import set_up as attachments
from meshpacs.features.export import set_up as export
from meshpacs.features.forwarding import set_up as forwarding
from meshpacs.features.migration import set_up as migration
from meshpacs.features.practice_software import set_up as practice_software
from meshpacs.features.prefetch import set_up as prefetch
from meshpacs.features.questions import set_up as questions
from meshpacs.features.reports import set_up as reports
from meshpacs.features.research import set_up as research
from meshpacs.features.sharing import set_up as sharing
from meshpacs.operation.operated_node import OperatedNode


class WholeNode(OperatedNode):
    """The node that `meshpacs up` runs. Routes and views find the features by these attributes."""

    def set_up(self) -> None:
        """Set up each feature after those that it uses."""
        super().set_up()
        self.migration = migration.set_up(self)
        self.prefetch = prefetch.set_up(self, self.migration)
        self.kept_searches = self.prefetch.kept_searches
        self.reviews, self.collections, self.datasets, self.cases, self.publishing = (
            research.set_up(self)
        )
        self.attachments = attachments.set_up(self)
        self.reports = reports.set_up(self, self.attachments)
        self.exports, self.exported_decisions = export.set_up(self, self.reviews, self.reports)
        self.questions = questions.set_up(self, self.reports)
        self.share_rules, self.browser_relay, self.signed_manifests = sharing.set_up(self)
        self.practice_software = practice_software.set_up(self, self.reports, self.migration)
        self.results = self.practice_software.results
        self.forwarding = forwarding.set_up(self)
