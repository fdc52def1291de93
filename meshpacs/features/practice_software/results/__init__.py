"""Results for the practice software: the link to a finished study, and its signed reports."""
