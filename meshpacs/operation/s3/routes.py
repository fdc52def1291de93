"""The routes of the admin API for images in S3."""

from meshpacs.node.core.routes import Routes
from meshpacs.operation.s3.service import S3Service

ROUTES = Routes()
ROUTES.call("GET /v1/s3", "s3", S3Service.view)
ROUTES.call("POST /v1/s3/retry", "s3", S3Service.retry)
