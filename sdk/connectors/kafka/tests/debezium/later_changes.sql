UPDATE kinds SET new_name = 'new', added = 'more', widened = 5000000000 WHERE id = 1;
INSERT INTO kinds (id) VALUES (6);
