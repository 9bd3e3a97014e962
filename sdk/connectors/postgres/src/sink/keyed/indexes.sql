-- The unique and exclusion indexes of table $1, and those that only its partitions have. See `Index`.
SELECT c.relname::text AS name, indimmediate AS is_immediate,
    coalesce(parts.columns, '{}') AS columns, coalesce(parts.operators, '{}') AS operators,
    CASE
        WHEN indrelid <> to_regclass($1) THEN 'covers only one partition'
        WHEN indisexclusion THEN 'is an exclusion constraint'
        WHEN indpred IS NOT NULL THEN 'is partial'
        WHEN indexprs IS NOT NULL THEN 'is on an expression'
        WHEN NOT indisvalid THEN 'is invalid'
        WHEN NOT indimmediate THEN 'is deferrable'
        WHEN parts.compares_differently THEN 'has another collation or equality operator than its columns'
    END AS defect
FROM pg_index JOIN pg_class c ON c.oid = indexrelid, LATERAL (
    SELECT array_agg(attname::text ORDER BY n) AS columns,
        array_agg(format('OPERATOR(%s.=)', oprnamespace::regnamespace) ORDER BY n) AS operators,
        bool_or(oprname <> '=' OR indcollation[n] <> attcollation AND EXISTS (
            SELECT FROM pg_collation WHERE oid IN (indcollation[n], attcollation) AND NOT collisdeterministic
        )) AS compares_differently
    FROM generate_series(0, indnkeyatts - 1) n
    JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[n]
    JOIN pg_opclass ON pg_opclass.oid = indclass[n]
    LEFT JOIN pg_amop ON (amopfamily, amoplefttype, amoprighttype, amopstrategy) = (opcfamily, opcintype, opcintype, 3)
    LEFT JOIN pg_operator ON pg_operator.oid = amopopr
) parts
WHERE (indisunique OR indisexclusion)
    AND (indrelid = to_regclass($1) OR NOT c.relispartition AND indrelid IN (SELECT relid FROM pg_partition_tree(to_regclass($1))))
ORDER BY 1
