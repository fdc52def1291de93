"""Forwarding rules: each finished study goes to an AE, or is announced to a webhook.

There are no jobs. `intake.py` records which instances were received, and `store.py` also has those
that each destination has acknowledged. Whatever was received, is visible, matches a rule and is not
acknowledged is due, and that rule's `RuleSender` sends it. So is an acknowledged instance whose
patient or active version has changed since. `forwarding.py` is the entry point.
"""
