"""Code that is specific to Windows. `api`, `files` and `services` can be imported only there."""
