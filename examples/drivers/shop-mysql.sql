CREATE TABLE product (id int PRIMARY KEY, price decimal(10, 2) NOT NULL, stock int NOT NULL);
CREATE TABLE purchase (
    id int AUTO_INCREMENT PRIMARY KEY,
    token char(36) NOT NULL UNIQUE,
    amount decimal(10, 2) NOT NULL,
    state enum('placed', 'paid') NOT NULL,
    details json NOT NULL,
    created_at datetime(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6)
);
CREATE TABLE receipt (
    id int AUTO_INCREMENT PRIMARY KEY,
    purchase_id int NOT NULL,
    FOREIGN KEY (purchase_id) REFERENCES purchase (id)
);
INSERT INTO product VALUES (1, 19.99, 1);
