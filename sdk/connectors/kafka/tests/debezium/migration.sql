ALTER TABLE kinds DROP dropped, DROP defaulted, ADD added text, ALTER widened TYPE bigint;
ALTER TABLE kinds RENAME renamed TO new_name;
