"""What fills the disk, and the deletion of old studies to make room."""
