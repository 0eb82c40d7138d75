package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"

	_ "modernc.org/sqlite" // registers its driver

	"github.com/vivarium-go/vivarium/mq"
)

const schema = `
CREATE TABLE IF NOT EXISTS readings (room TEXT NOT NULL, unix_millis INTEGER NOT NULL, degrees REAL NOT NULL);
CREATE TABLE IF NOT EXISTS positions (key TEXT PRIMARY KEY, position TEXT NOT NULL)`

// sink stores each temperature exactly once. It knows only Kafka: a record's key is the MQTT topic, and its value is
// the payload.
type sink struct {
	db       *sql.DB
	producer *mq.Producer
}

func openDatabase(ctx context.Context, path string) (*sql.DB, error) {
	db, err := sql.Open("sqlite", path+"?_pragma=journal_mode(WAL)&_pragma=busy_timeout(5000)")
	if err != nil {
		return nil, err
	}
	if _, err := db.ExecContext(ctx, schema); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return db, nil
}

// startSink makes the client feed the database until it stops.
func startSink(client *mq.Client, db *sql.DB) error {
	producer, err := client.NewProducer(mq.ProducerConfig{})
	if err != nil {
		return err
	}
	s := &sink{db, producer}
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "readings", Topics: []string{"temperatures"}, LoadPosition: s.loadPosition})
	if err != nil {
		return err
	}

	retries := mq.HandleConfig{DeadLetters: "dlq.temperatures", DeliveriesMax: -1} // only Reject gives a record up
	client.Go(func(ctx context.Context) error { return consumer.HandleBatch(ctx, retries, s.store) })
	return nil
}

func (s *sink) loadPosition(ctx context.Context, key string) (position string, err error) {
	err = s.db.QueryRowContext(ctx, "SELECT position FROM positions WHERE key = ?", key).Scan(&position)
	if errors.Is(err, sql.ErrNoRows) {
		return "", nil
	}
	return position, err
}

// store is one transaction, which has a batch's readings and the position after them.
func (s *sink) store(ctx context.Context, batch []*mq.Record) error {
	tx, err := s.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	insert, err := tx.PrepareContext(ctx, "INSERT INTO readings VALUES (?, ?, ?)")
	if err != nil {
		return err
	}

	for _, r := range batch {
		room := strings.TrimSuffix(string(r.Key), "/temperature")
		degrees, err := strconv.ParseFloat(string(r.Value), 64)
		if err != nil || math.IsNaN(degrees) {
			return mq.Reject(fmt.Errorf("%.40q is no temperature", r.Value)) // HandleBatch finds out which record it is
		}
		if _, err := insert.ExecContext(ctx, room, r.Timestamp.UnixMilli(), degrees); err != nil {
			return err
		}
		if err := s.switchFan(ctx, room, degrees); err != nil {
			return err
		}
	}

	if err := storePosition(ctx, tx); err != nil {
		return err
	}
	return tx.Commit()
}

// switchFan sends an output, which Checkpoint waits for. If the transaction fails, the output is sent again.
func (s *sink) switchFan(ctx context.Context, room string, degrees float64) error {
	if degrees < 30 {
		return nil
	}
	return s.producer.Send(ctx, &mq.Record{Topic: "mqtt.messages", Key: []byte(room + "/fan"), Value: []byte("on")}, nil)
}

// storePosition fails if the position is not the one from which the batch was read.
func storePosition(ctx context.Context, tx *sql.Tx) error {
	update, err := mq.Checkpoint(ctx)
	if err != nil {
		return err
	}
	_, err = tx.ExecContext(ctx, "INSERT INTO positions VALUES (?, '') ON CONFLICT DO NOTHING", update.Key)
	if err != nil {
		return err
	}
	result, err := tx.ExecContext(ctx, "UPDATE positions SET position = ? WHERE key = ? AND position = ?", update.New, update.Key, update.Old)
	if err != nil {
		return err
	}
	if rows, err := result.RowsAffected(); rows != 1 {
		return errors.Join(errors.New("the database holds another position"), err)
	}
	return nil
}
