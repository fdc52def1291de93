"""What all layers share: errors, limits, ids, addresses and durable files."""
