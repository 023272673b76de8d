package main

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"os"

	"github.com/jackc/pgx/v4/stdlib"
	"github.com/lightningnetwork/lnd/kvdb"
	"github.com/lightningnetwork/lnd/kvdb/sqlbase"
)

// defaultLevelDriver is the driver that lnd uses, except that its transactions have the session's
// default isolation level, which the scenario file sets. lnd itself always asks for SERIALIZABLE.
type defaultLevelDriver struct{}

func (defaultLevelDriver) Open(url string) (driver.Conn, error) {
	conn, err := stdlib.GetDefaultDriver().Open(url)
	if err != nil {
		return nil, err
	}
	return defaultLevelConn{conn.(*stdlib.Conn)}, nil
}

type defaultLevelConn struct{ *stdlib.Conn }

func (c defaultLevelConn) BeginTx(ctx context.Context, options driver.TxOptions) (driver.Tx, error) {
	options.Isolation = driver.IsolationLevel(sql.LevelDefault)
	return c.Conn.BeginTx(ctx, options)
}

// openBackend opens lnd's key-value store, which is the table channeldb_kv, with the settings that
// lnd's package kvdb/postgres uses.
func openBackend() (kvdb.Backend, error) {
	sql.Register("default-level", defaultLevelDriver{})
	sqlbase.Init(0)
	return sqlbase.NewSqlBackend(context.Background(), &sqlbase.Config{
		DriverName:      "default-level",
		Dsn:             os.Getenv("DATABASE_URL"),
		Schema:          "public",
		TableNamePrefix: "channeldb",
		SQLiteCmdReplacements: sqlbase.SQLiteCmdReplacements{
			"BLOB":                "BYTEA",
			"INTEGER PRIMARY KEY": "BIGSERIAL PRIMARY KEY",
		},
	})
}
