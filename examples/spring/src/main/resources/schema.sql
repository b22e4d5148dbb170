CREATE TABLE IF NOT EXISTS product (id varchar(99) PRIMARY KEY, stock integer NOT NULL);
CREATE TABLE IF NOT EXISTS orders (id varchar(36) PRIMARY KEY, product varchar(99) NOT NULL);
CREATE TABLE IF NOT EXISTS invoice (number integer PRIMARY KEY);
