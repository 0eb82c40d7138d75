// Outbox places orders in PostgreSQL and charges each of them once through a queue, wherever the program is killed.
//
//	outbox -db 'host=/run/postgresql dbname=shop' -data ./bus ann ann bob
//
// Each argument is a customer who places an order. The program exits when all orders are charged, also those of earlier
// runs.
//
// No transaction spans a database and a broker. So an order and its message are committed together, the message as a
// row of the table outbox. A forwarder sends each row and then deletes it; after a kill between the two it sends the
// row again. The receiver commits the message's id to the table inbox together with its effect, so a second copy
// changes nothing.
package main

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	_ "github.com/lib/pq" // the driver "postgres"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/typed"
)

const schema = `
CREATE TABLE IF NOT EXISTS orders   (id text PRIMARY KEY, customer text NOT NULL, cents bigint NOT NULL);
CREATE TABLE IF NOT EXISTS outbox   (seq bigserial PRIMARY KEY, id text NOT NULL, value bytea NOT NULL);
CREATE TABLE IF NOT EXISTS inbox    (id text PRIMARY KEY);
CREATE TABLE IF NOT EXISTS accounts (customer text PRIMARY KEY, cents bigint NOT NULL)`

type order struct {
	Customer string
	Cents    int64
}

var orders typed.Adapter[order]

// reached is called after each step. The test kills the process in it.
var reached = func(step string) {}

func main() {
	flags := flag.NewFlagSet("outbox", flag.ExitOnError)
	database := flags.String("db", "", "PostgreSQL connection `string`")
	dataDir := flags.String("data", "", "the broker's `directory`")
	_ = flags.Parse(os.Args[1:])
	if *database == "" || *dataDir == "" {
		log.Fatal("usage: outbox -db STRING -data DIRECTORY [CUSTOMER...]")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, *database, *dataDir, flags.Args())
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, database, dataDir string, customers []string) error {
	db, err := sql.Open("postgres", database)
	if err != nil {
		return err
	}
	defer db.Close()
	if _, err := db.ExecContext(ctx, schema); err != nil {
		return err
	}
	for _, customer := range customers { // this needs no broker
		if err := place(ctx, db, order{customer, 250}); err != nil {
			return err
		}
	}

	client, err := mq.Open(ctx, "file:"+dataDir)
	if err != nil {
		return err
	}
	defer client.Close()
	// The inbox makes repeats harmless, so a charge is tried until the database takes it.
	jobs, err := client.NewQueue(mq.QueueConfig{Name: "billing", Topic: "orders", DeliveriesMax: -1, DeadLetters: "orders.dead", DeleteFinished: true})
	if err != nil {
		return err
	}
	client.Go(func(ctx context.Context) error {
		return jobs.Receive(ctx, orders.Handler(func(ctx context.Context, o order, m *mq.Message) error {
			return charge(ctx, db, m.ID, o)
		}))
	})
	return client.RunUntilIdle(ctx, func(ctx context.Context) error { return forwardAll(ctx, db, jobs) })
}

// place commits an order and its message together.
func place(ctx context.Context, db *sql.DB, o order) error {
	value, err := orders.Encode(o)
	if err != nil {
		return err
	}
	id := rand.Text()
	return transact(ctx, db, "place", func(tx *sql.Tx) error {
		if _, err := tx.ExecContext(ctx, `INSERT INTO orders VALUES ($1, $2, $3)`, id, o.Customer, o.Cents); err != nil {
			return err
		}
		reached("place: order written")
		_, err := tx.ExecContext(ctx, `INSERT INTO outbox (id, value) VALUES ($1, $2)`, id, value)
		return err
	})
}

// forwardAll forwards until every order is charged. A service would go on, and log errors instead of returning them.
func forwardAll(ctx context.Context, db *sql.DB, jobs *mq.Queue) error {
	for tick := time.Tick(50 * time.Millisecond); ; {
		done, err := forwardPending(ctx, db, jobs)
		if ctx.Err() == nil && (err != nil || done) {
			return err
		}
		select {
		case <-tick:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// forwardPending forwards a batch if the outbox has one. done says that every order is sent and charged.
func forwardPending(ctx context.Context, db *sql.DB, jobs *mq.Queue) (done bool, err error) {
	var unsent, uncharged int
	err = db.QueryRowContext(ctx, `SELECT (SELECT count(*) FROM outbox), (SELECT count(*) FROM orders WHERE id NOT IN (SELECT id FROM inbox))`).
		Scan(&unsent, &uncharged)
	if err != nil {
		return false, err
	}
	if unsent > 0 {
		return false, forward(ctx, db, jobs)
	}
	return uncharged == 0, nil
}

// forward sends a batch of the outbox, and commits its deletion once the broker has it. Several instances may do so at
// once: each skips the rows that another has locked.
func forward(ctx context.Context, db *sql.DB, jobs *mq.Queue) error {
	return transact(ctx, db, "forward", func(tx *sql.Tx) error {
		rows, err := tx.QueryContext(ctx, `WITH batch AS (
			DELETE FROM outbox WHERE seq IN (SELECT seq FROM outbox ORDER BY seq LIMIT 500 FOR UPDATE SKIP LOCKED) RETURNING *
		) SELECT id, value FROM batch ORDER BY seq`)
		if err != nil {
			return err
		}
		defer rows.Close()
		var messages []*mq.Message
		for rows.Next() {
			m := &mq.Message{}
			if err := rows.Scan(&m.ID, &m.Value); err != nil {
				return err
			}
			messages = append(messages, m)
		}
		if err := rows.Err(); err != nil {
			return err
		}
		reached("forward: rows taken")
		return jobs.Send(ctx, messages...)
	})
}

// charge adds an order to its customer's account, unless the inbox has its id.
func charge(ctx context.Context, db *sql.DB, id string, o order) error {
	reached("charge: received")
	return transact(ctx, db, "charge", func(tx *sql.Tx) error {
		err := tx.QueryRowContext(ctx, `INSERT INTO inbox VALUES ($1) ON CONFLICT DO NOTHING RETURNING id`, id).Scan(&id)
		if errors.Is(err, sql.ErrNoRows) {
			fmt.Println("skipping a second copy for", o.Customer)
			return nil
		} else if err != nil {
			return err
		}
		reached("charge: id written")
		fmt.Println("charging", o.Customer)
		_, err = tx.ExecContext(ctx, `INSERT INTO accounts VALUES ($1, $2)
			ON CONFLICT (customer) DO UPDATE SET cents = accounts.cents + excluded.cents`, o.Customer, o.Cents)
		return err
	})
}

// transact commits what fn does, unless it fails.
func transact(ctx context.Context, db *sql.DB, name string, fn func(*sql.Tx) error) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if err := fn(tx); err != nil {
		return err
	}
	reached(name + ": before commit")
	if err := tx.Commit(); err != nil {
		return err
	}
	reached(name + ": committed")
	return nil
}
