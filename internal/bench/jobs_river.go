package bench

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"path/filepath"
	"time"

	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riversqlite"
	"github.com/riverqueue/river/rivermigrate"
	_ "modernc.org/sqlite" // registers its driver
)

type riverJob struct{ Value []byte }

func (riverJob) Kind() string { return "job" }

// openRiverJobs starts River on an SQLite that syncs each commit. It has one queue.
func openRiverJobs(ctx context.Context, env *Env, _ int, handle func([]byte)) (*jobQueue, error) {
	dir, remove, err := env.TempDir()
	if err != nil {
		return nil, err
	}
	db, err := sql.Open("sqlite", "file:"+filepath.Join(dir, "jobs.db")+"?_pragma=journal_mode(WAL)&_pragma=synchronous(FULL)")
	if err != nil {
		return nil, errors.Join(err, remove())
	}
	db.SetMaxOpenConns(1) // SQLite has one writer at a time

	client, err := startRiver(ctx, db, handle)
	if err != nil {
		return nil, errors.Join(err, db.Close(), remove())
	}
	return &jobQueue{
		send: func(ctx context.Context, _ int, job []byte) error {
			_, err := client.Insert(ctx, riverJob{job}, nil)
			return err
		},
		close: func() error { return errors.Join(client.Stop(ctx), db.Close(), remove()) },
	}, nil
}

func startRiver(ctx context.Context, db *sql.DB, handle func([]byte)) (*river.Client[*sql.Tx], error) {
	driver := riversqlite.New(db)
	silent := slog.New(slog.DiscardHandler)
	migrator, err := rivermigrate.New(driver, &rivermigrate.Config{Logger: silent})
	if err != nil {
		return nil, err
	}
	if _, err := migrator.Migrate(ctx, rivermigrate.DirectionUp, nil); err != nil {
		return nil, err
	}

	workers := river.NewWorkers()
	river.AddWorker(workers, river.WorkFunc(func(_ context.Context, job *river.Job[riverJob]) error {
		handle(job.Args.Value)
		return nil
	}))
	client, err := river.NewClient(driver, &river.Config{
		Queues:  map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: jobHandlers}},
		Workers: workers,
		Logger:  silent,
		// With the defaults River would mostly wait.
		FetchCooldown:     time.Millisecond,
		FetchPollInterval: 10 * time.Millisecond,
	})
	if err != nil {
		return nil, err
	}
	return client, client.Start(ctx)
}
