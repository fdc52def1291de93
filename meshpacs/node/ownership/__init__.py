"""The owners of studies, and the handover of a former member's studies."""
