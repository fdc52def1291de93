"""Teaching cases: doctors publish them to a community, whose members find them."""
