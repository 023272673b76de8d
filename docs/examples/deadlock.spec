# Two transfers that lock the same rows in opposite orders.
setup
{
 CREATE TABLE account (id int PRIMARY KEY, amount int NOT NULL);
 INSERT INTO account VALUES (1, 100), (2, 100);
}
teardown { DROP TABLE account; }

session up
setup { BEGIN; }
step up1 { UPDATE account SET amount = amount - 1 WHERE id = 1; }
step up2 { UPDATE account SET amount = amount + 1 WHERE id = 2; }
step upc { COMMIT; }

session down
setup { BEGIN; }
step down2 { UPDATE account SET amount = amount - 1 WHERE id = 2; }
step down1 { UPDATE account SET amount = amount + 1 WHERE id = 1; }
step downc { COMMIT; }
