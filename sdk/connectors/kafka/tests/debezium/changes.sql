INSERT INTO kinds (id, a, f, j, n, p, r, s, t, u, v)
VALUES (4, '', 1e21, '{}', 'infinity', '1960-01-01', '-1.5 seconds', -0.5, 100, '[]', '');
UPDATE kinds SET c = c - 1 WHERE id = 1;
DELETE FROM kinds WHERE id = 2;
UPDATE kinds SET id = 5, u = '"text"' WHERE id = 3;
