// Builds a report under a lease, which a goroutine renews. Its bug is that it stores the report even if
// it has lost the lease.
//
// Usage: lease postgres|pgx|pgxpool|mysql
package main

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"net/url"
	"os"
	"strings"
	"time"

	_ "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	_ "github.com/lib/pq"
)

// An executor runs a statement, and returns the number of rows that it has changed.
type executor func(statement string, args ...any) int64

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func connect(driver string) executor {
	address := os.Getenv("DATABASE_URL")
	placeholder := "$1"
	switch driver {
	case "pgxpool":
		pool := must(pgxpool.New(context.Background(), address))
		return func(statement string, args ...any) int64 {
			return must(pool.Exec(context.Background(), statement, args...)).RowsAffected()
		}
	case "mysql":
		placeholder = "?"
		parts := must(url.Parse(address))
		address = fmt.Sprintf("%s@tcp(%s)%s", parts.User, parts.Host, parts.Path)
	}
	db := must(sql.Open(driver, address))
	return func(statement string, args ...any) int64 {
		return must(must(db.Exec(strings.ReplaceAll(statement, "$1", placeholder), args...)).RowsAffected())
	}
}

// The compiler inlines claim and store, so that they have no frames of their own.
func claim(execute executor) bool {
	return execute(`UPDATE report SET held_until = now() + interval '1' minute
		WHERE copies = 0 AND held_until < now()`) == 1
}

func store(execute executor) {
	execute("UPDATE report SET copies = copies + $1", 1)
}

func renew(execute executor) {
	for range time.Tick(20 * time.Second) {
		execute("UPDATE report SET held_until = now() + interval '1' minute")
	}
}

func main() {
	execute := connect(os.Args[1])
	if claim(execute) {
		go renew(execute)
		time.Sleep(25 * time.Second) // The work.
		store(execute)
	}
}
