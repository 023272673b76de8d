// Buys a product, as shop.py does. Usage: shop stock|budget [--fix]
package main

import (
	"crypto/rand"
	"database/sql"
	"fmt"
	"os"
	"time"

	_ "github.com/lib/pq"
)

// A pool or a transaction.
type querier interface {
	Exec(query string, args ...any) (sql.Result, error)
	QueryRow(query string, args ...any) *sql.Row
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func randomUUID() string {
	var b [16]byte
	must(rand.Read(b[:]))
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}

func purchase(db querier, amount float64) {
	const insert = `INSERT INTO purchase (token, amount, state, details, created_at)
		VALUES ($1, $2, $3, $4, $5) RETURNING id`
	var key int
	check(db.QueryRow(insert, randomUUID(), amount, "paid", `{"items": [1]}`, time.Now()).Scan(&key))
	must(db.Exec("INSERT INTO receipt (purchase_id) VALUES ($1)", key))
}

func main() {
	db := must(sql.Open("postgres", os.Getenv("DATABASE_URL")))
	defer db.Close()
	product := "SELECT price, stock FROM product WHERE id = $1"
	least, lock := -99, ""
	if len(os.Args) > 2 {
		least, lock = 0, " FOR UPDATE"
	}
	var price, spent float64
	var stock int
	if os.Args[1] == "stock" {
		const take = "UPDATE product SET stock = stock - 1 WHERE id = $1 AND stock > $2"
		check(db.QueryRow(product, 1).Scan(&price, &stock))
		if stock > 0 && must(must(db.Exec(take, 1, least)).RowsAffected()) > 0 {
			purchase(db, price)
		}
		return
	}
	tx := must(db.Begin())
	check(tx.QueryRow(product+lock, 1).Scan(&price, &stock))
	check(tx.QueryRow("SELECT coalesce(sum(amount), 0) FROM purchase").Scan(&spent))
	if spent+price <= 30 {
		purchase(tx, price)
	}
	check(tx.Commit())
}
