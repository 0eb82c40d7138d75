// Checkout keeps exactly-once state for each order in a stream of steps. An order is placed, paid or timed out, and
// shipped. Each step commits the order's state together with its mails and timers, so a crash neither loses nor
// duplicates any of them.
//
// A table does not replace a database. The caller learns only that its step is stored, and not the step's result; a
// repeated step is harmless only because apply checks the status; and no step can change two orders together.
//
//	BUS=file:data go run ./examples/checkout    # on three replicas: BUS='node:data?hosts=a,b,c&secret-file=secret'
//	curl -X POST localhost:8080/orders/1/place  # then pay, and ship
//	curl localhost:8080/orders/1
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/table"
)

var payWithin = flag.Duration("pay-within", time.Hour, "how long an order waits for its payment")

type order struct {
	Status string `json:"status"` // empty until it is placed
}

type checkout struct {
	orders *table.Table[order]
	steps  *mq.Producer // writes the table's input
	timers *mq.Queue    // sends delayed steps to that input, and has no receiver
	mails  *mq.Queue
}

// apply is the whole life of an order. A step that does not fit its status, such as a repeated one, changes nothing.
func (c *checkout) apply(tx *mq.Transaction, r *mq.Record, o *order) error {
	mail := func(text string) error { return c.mails.SendIn(tx, &mq.Message{Key: r.Key, Value: []byte(text)}) }
	later := func(step string, d time.Duration) error {
		return c.timers.SendIn(tx, &mq.Message{Key: r.Key, Value: []byte(step), Delay: d})
	}

	switch step := string(r.Value); {
	case step == "place" && o.Status == "":
		o.Status = "placed"
		return errors.Join(mail("thank you"), later("remind", *payWithin/2), later("time out", *payWithin))
	case step == "remind" && o.Status == "placed":
		return mail("please pay")
	case step == "time out" && o.Status == "placed":
		o.Status = "timed out"
		return mail("cancelled")
	case step == "pay" && o.Status == "placed":
		o.Status = "paid"
		return mail("receipt")
	case step == "pay" && o.Status == "timed out":
		o.Status = "refunded"
		return mail("too late, refunded")
	case step == "ship" && o.Status == "paid":
		o.Status = "shipped"
		return mail("on its way")
	}
	return nil
}

// sendMail prints where a real service would call its mail server. The job exists once, but a crash can repeat its run.
func (c *checkout) sendMail(ctx context.Context, m *mq.Message) error {
	// The job may arrive before this replica's table has the order that was committed with it.
	if err := c.orders.Sync(ctx); err != nil {
		return err
	}
	o, err := c.orders.Get(string(m.Key))
	if err != nil {
		return err
	}
	_, err = fmt.Printf("mail for order %q: %s (now %s)\n", m.Key, m.Value, o.Status)
	return err
}

// postStep responds once the step is stored. A caller that gets no response may repeat it.
func (c *checkout) postStep(w http.ResponseWriter, r *http.Request) {
	step := r.PathValue("step")
	if step != "place" && step != "pay" && step != "ship" {
		http.Error(w, "the steps are place, pay and ship", http.StatusNotFound)
		return
	}
	record := &mq.Record{Topic: "steps", Key: []byte(r.PathValue("id")), Value: []byte(step)}
	if err := c.steps.SendSync(r.Context(), record); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.WriteHeader(http.StatusAccepted)
}

// getOrder reads this replica's copy, which has a step a moment after its commit.
func (c *checkout) getOrder(w http.ResponseWriter, r *http.Request) {
	switch o, err := c.orders.Get(r.PathValue("id")); {
	case errors.Is(err, table.ErrNotFound):
		http.NotFound(w, r)
	case err != nil:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	default:
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(o) // fails if the caller has gone
	}
}

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	if err := run(ctx); err != nil && !errors.Is(err, context.Canceled) { // a signal cancels the start
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	bus, err := mq.Open(ctx, os.Getenv("BUS"))
	if err != nil {
		return err
	}
	defer bus.Close()
	err = bus.CreateTopic(ctx, mq.TopicSpec{Name: "steps", Partitions: 6})
	if err != nil && !errors.Is(err, mq.ErrTopicAlreadyExists) {
		return err
	}
	var c checkout
	if c.steps, err = bus.NewProducer(mq.ProducerConfig{}); err != nil {
		return err
	}
	if c.timers, err = bus.NewQueue(mq.QueueConfig{Name: "timers", Topic: "steps"}); err != nil {
		return err
	}
	if c.mails, err = bus.NewQueue(mq.JobQueue("mails")); err != nil {
		return err
	}
	if c.orders, err = table.Open(ctx, bus, table.Config[order]{Topic: "orders"}); err != nil {
		return err
	}

	listener, err := net.Listen("tcp", cmp.Or(os.Getenv("LISTEN"), "localhost:8080"))
	if err != nil {
		return err
	}
	fmt.Println("listening on", listener.Addr())
	routes := http.NewServeMux()
	routes.HandleFunc("POST /orders/{id}/{step}", c.postStep)
	routes.HandleFunc("GET /orders/{id}", c.getOrder)
	server := &http.Server{Handler: routes, ReadTimeout: 10 * time.Second, MaxHeaderBytes: 8 << 10}

	// A step that fails five times waits in dlq.steps for `vivarium queues redrive orders.process -all`.
	fromSteps := table.ProcessConfig{Input: "steps", DeliveriesMax: 5, DeadLetters: "dlq.steps"}
	bus.Go(func(ctx context.Context) error { return c.orders.Process(ctx, fromSteps, c.apply) })
	bus.Go(func(ctx context.Context) error { return c.mails.Receive(ctx, c.sendMail) })
	return bus.Run(ctx, func(ctx context.Context) error { return serveHTTP(ctx, server, listener) })
}

// serveHTTP serves until ctx ends, and then lets the running requests finish.
func serveHTTP(ctx context.Context, server *http.Server, listener net.Listener) error {
	failed := make(chan error, 1)
	go func() { failed <- server.Serve(listener) }()
	select {
	case err := <-failed:
		return err
	case <-ctx.Done():
	}

	stopping, cancel := context.WithTimeout(context.Background(), 15*time.Second) // longer than the ReadTimeout
	defer cancel()
	return server.Shutdown(stopping)
}
