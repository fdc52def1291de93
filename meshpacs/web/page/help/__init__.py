"""Help: this release's manual on the page, without the internet."""
