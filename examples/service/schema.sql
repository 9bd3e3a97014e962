CREATE TABLE balances (customer text PRIMARY KEY, cents bigint NOT NULL);
CREATE TABLE receipts (order_id bigint PRIMARY KEY, charge_id text NOT NULL);
CREATE TABLE rejects (job text, position text, content text, reason text);
-- For the program `feed`, which needs these rows to undo a block.
CREATE TABLE deposits (block bigint NOT NULL, customer text NOT NULL, cents bigint NOT NULL CHECK (cents > 0));
CREATE INDEX ON deposits (block);
