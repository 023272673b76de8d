INSERT INTO shop_product (name, stock) VALUES ('ticket', 1);
