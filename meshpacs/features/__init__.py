"""The features that are built on a node, one in each folder.

A feature's `set_up.py` creates its parts and connects them with the node. `whole_node.py` lists all
features. The core in `node/` imports none of them, and also runs without them.
"""
