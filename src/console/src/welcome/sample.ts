/** The statements that create a small shop. They fail if one of its tables exists. */
export const SAMPLE: string[] = [
  'CREATE TABLE customers(id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL, city TEXT)',
  'CREATE TABLE products(id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL, price REAL NOT NULL)',
  'CREATE TABLE orders(id INTEGER PRIMARY KEY AUTOINCREMENT, customer INTEGER REFERENCES customers, ' +
    'product INTEGER REFERENCES products, quantity INTEGER NOT NULL, status TEXT NOT NULL, placed TEXT)',
  "INSERT INTO customers(name, city) VALUES('Ada', 'London'), ('Grace', 'New York'), ('Edsger', 'Rotterdam'), " +
    "('Barbara', 'Los Angeles'), ('Niklaus', 'Zürich'), ('Radia', 'Seattle'), ('Yukihiro', 'Osaka')",
  "INSERT INTO products(name, price) VALUES('Green tea', 6.5), ('Black tea', 5.9), ('Teapot', 34), ('Cup', 9.5), ('Kettle', 49)",
  'WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500) ' +
    'INSERT INTO orders(customer, product, quantity, status, placed) SELECT i * 3 % 7 + 1, i * i % 13 % 5 + 1, i % 3 + 1, ' +
    "CASE WHEN i > 470 THEN 'open' WHEN i > 420 THEN 'paid' ELSE 'shipped' END, datetime('now', (i - 500) * 97 || ' minutes') FROM n",
];
