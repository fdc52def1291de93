"""De-identifies instances by the rules of PS3.15 Annex E, for research and teaching."""
