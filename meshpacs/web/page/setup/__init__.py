"""The views of `meshpacs setup`."""
