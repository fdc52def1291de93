"""The owner's decisions (restrictions, opt-outs, consent), and which recipient gets what."""
