"""Assembles this node's parts for shared studies: as the clinic, and as the meeting place."""

from starlette.applications import Starlette

from meshpacs.features.whole_node import WholeNode
from meshpacs.web.callers import Callers
from meshpacs.web.page.view_base import PageWriter
from meshpacs.web.page.view_handler import routes_of
from meshpacs.web.page.viewer.images import Images
from meshpacs.web.sharing.admin_routes import ShareRequests
from meshpacs.web.sharing.meeting_place import MeetingPlace
from meshpacs.web.sharing.share_views import ShareViews
from meshpacs.web.sharing.shared_study import SharedStudy
from meshpacs.web.sharing.shares import Shares
from meshpacs.web.sharing.viewers import Viewers


class Sharing:
    """Shares studies of this clinic by links, and lets browsers open those of all members."""

    def __init__(self, node: WholeNode, callers: Callers) -> None:
        """From now on, browsers that come through other members are served."""
        writer = PageWriter(node, callers)
        images = Images(writer)
        shares = Shares(node.context.home.shares_file, node.node)
        node.hooks.pinned.append(shares.studies)
        self.requests = ShareRequests(node, shares)
        """Requests that make, list and revoke links."""
        views = ShareViews(writer, self.requests, images)
        place = MeetingPlace(node, writer, shares.has_local)
        self.app = Starlette(routes=[*place.routes(), *routes_of(views, writer)])
        """Serves the page that opens links, and the view that makes them."""
        study = SharedStudy(node, shares, images)
        node.hooks.serve_viewer = Viewers(node, shares, study.app).serve
