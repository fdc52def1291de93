"""GDT 2.1: requests and results as files in a folder, as German practice software has them."""
