// Redeems a voucher. docs/programs.md finds the race in this program, which FIXED=1 removes.
package main

import (
	"database/sql"
	"log"
	"os"

	_ "github.com/jackc/pgx/v5/stdlib"
)

func redeem(db *sql.DB, code string) error {
	tx, err := db.Begin()
	if err != nil {
		return err
	}
	defer tx.Rollback()
	query := "SELECT redeemed FROM voucher WHERE code = $1"
	if os.Getenv("FIXED") == "1" {
		query += " FOR UPDATE"
	}
	var redeemed bool
	if err := tx.QueryRow(query, code).Scan(&redeemed); err != nil || redeemed {
		return err
	}
	if _, err := tx.Exec("UPDATE voucher SET redeemed = true WHERE code = $1", code); err != nil {
		return err
	}
	if _, err := tx.Exec("INSERT INTO credit (code) VALUES ($1)", code); err != nil {
		return err
	}
	return tx.Commit()
}

func main() {
	db, err := sql.Open("pgx", os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	if err := redeem(db, "WELCOME"); err != nil {
		log.Fatal(err)
	}
}
