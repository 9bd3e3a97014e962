BEGIN \; INSERT INTO decided (caller, handle) VALUES (:client_id, 'a handle of a usual size, some sixty bytes of file names');
PREPARE TRANSACTION 'caller :client_id';
COMMIT PREPARED 'caller :client_id';
