"""Orders from practice software, and results for it, by HL7 v2 and GDT."""
