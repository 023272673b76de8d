// Uses the job queue River with its default settings.
//
// Usage: river-study migrate|enqueue|work
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

type task struct {
	Number string `json:"number"`
}

func (task) Kind() string { return "task" }

func handle(_ context.Context, job *river.Job[task]) error {
	return os.WriteFile(os.Getenv("ROWLOCK_EVENT_FILE"), fmt.Appendf(nil, "job %s handled\n", job.Args.Number), 0o600)
}

func migrate(ctx context.Context, driver *riverpgxv5.Driver) error {
	migrator, err := rivermigrate.New(driver, nil)
	if err != nil {
		return err
	}
	_, err = migrator.Migrate(ctx, rivermigrate.DirectionUp, nil)
	return err
}

// enqueue adds one job for each line of the standard input.
func enqueue(ctx context.Context, driver *riverpgxv5.Driver) error {
	client, err := river.NewClient(driver, &river.Config{})
	if err != nil {
		return err
	}
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		if _, err := client.Insert(ctx, task{Number: lines.Text()}, nil); err != nil {
			return err
		}
	}
	return lines.Err()
}

// work handles jobs until the process gets SIGTERM, and then waits for the running jobs.
func work(ctx context.Context, driver *riverpgxv5.Driver) error {
	terminated := make(chan os.Signal, 1)
	signal.Notify(terminated, syscall.SIGTERM)
	workers := river.NewWorkers()
	river.AddWorker(workers, river.WorkFunc(handle))
	client, err := river.NewClient(driver, &river.Config{
		Queues:  map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: 100}},
		Workers: workers,
	})
	if err != nil {
		return err
	}
	if err := client.Start(ctx); err != nil {
		return err
	}
	<-terminated
	return client.Stop(ctx)
}

func main() {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	commands := map[string]func(context.Context, *riverpgxv5.Driver) error{
		"migrate": migrate, "enqueue": enqueue, "work": work,
	}
	if err := commands[os.Args[1]](ctx, riverpgxv5.New(pool)); err != nil {
		log.Fatal(err)
	}
}
