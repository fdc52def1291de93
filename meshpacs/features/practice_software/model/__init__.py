"""Orders, examinations and sent results, and the rules between them; no I/O.

HL7, GDT, the page and the commands share this model. `reports/versions.py` has the part about the
versions of a report. It keeps four rules:

1. Nothing is filed under another person or examination than staff have last decided, here or at
   the receiver.
2. A report's versions follow its sender's statuses and times, not their arrival.
3. After a positive acknowledgement, nothing that was ordered is missing.
4. What needs no action needs no staff.
"""
