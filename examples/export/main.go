// Export is an HTTP service whose customers start, schedule, watch and cancel exports, and can be erased. Each customer
// has one export running at a time, and all exports of a process together keep within a third party's rate limit.
//
//	BUS=file:data go run ./examples/export
//	curl -X POST localhost:8080/exports/alice         # prints the export's path
//	curl localhost:8080/exports/alice/ID
//	curl -X DELETE localhost:8080/exports/alice/ID
//	curl -X PUT localhost:8080/exports/alice/scheduled -d 'cron=30 2 * * *' -d zone=Europe/Berlin
//	curl localhost:8080/exports/alice                 # lists her exports; "scheduled" is the schedule's newest
//	curl -X DELETE localhost:8080/exports/alice       # erases her schedule, exports and results
//
// A real service takes the customer from its login, and lets its requests finish at a stop as examples/shop does.
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"maps"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/results"
)

const (
	pages          = 50
	callsPerSecond = 5 // with several processes, give each its share of the limit
)

// exporter names an export by its path, which is the job's ID.
type exporter struct {
	jobs      *mq.Queue
	exports   *results.Store[int, string] // the progress is the number of fetched pages
	limiter   <-chan time.Time
	fetchPage func(ctx context.Context, export string, page int) error // calls the third party
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	bus, err := mq.Open(ctx, os.Getenv("BUS"))
	if err != nil {
		log.Fatal(err)
	}
	e, err := newExporter(ctx, bus)
	if err != nil {
		log.Fatal(err)
	}

	bus.Go(func(ctx context.Context) error { return e.jobs.Receive(ctx, e.exports.Handler(e.run)) })
	server := &http.Server{Addr: "localhost:8080", Handler: e.routes(), ReadTimeout: 10 * time.Second}
	err = bus.Run(ctx, func(ctx context.Context) error {
		context.AfterFunc(ctx, func() { _ = server.Close() })
		if err := server.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
			return err
		}
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
}

func newExporter(ctx context.Context, bus *mq.Client) (*exporter, error) {
	cfg := mq.JobQueue("exports")
	cfg.OrderByKey = true // the key is the customer
	cfg.Concurrency = 8
	jobs, err := bus.NewQueue(cfg)
	if err != nil {
		return nil, err
	}
	exports, err := results.Open[int, string](ctx, bus, jobs, 24*time.Hour)
	return &exporter{jobs: jobs, exports: exports, limiter: time.Tick(time.Second / callsPerSecond), fetchPage: printPage}, err
}

func printPage(_ context.Context, export string, page int) error {
	_, err := fmt.Printf("fetching page %d for %q\n", page, export)
	return err
}

func (e *exporter) routes() http.Handler {
	routes := http.NewServeMux()
	routes.Handle("POST /exports/{customer}", textHandler(e.start))
	routes.Handle("GET /exports/{customer}", textHandler(e.list))
	routes.Handle("DELETE /exports/{customer}", textHandler(e.erase))
	routes.Handle("PUT /exports/{customer}/scheduled", textHandler(e.schedule))
	routes.Handle("GET /exports/{customer}/{id}", textHandler(e.watch))
	routes.Handle("DELETE /exports/{customer}/{id}", textHandler(e.cancel))
	return routes
}

func (e *exporter) start(r *http.Request) (string, error) {
	export := r.URL.EscapedPath() + "/" + rand.Text()
	return export, e.jobs.Send(r.Context(), &mq.Message{ID: export, Key: []byte(r.PathValue("customer"))})
}

// schedule sets or changes the customer's schedule. Its ticks have its ID, so watch and cancel serve it too.
func (e *exporter) schedule(r *http.Request) (string, error) {
	export := r.URL.EscapedPath()
	repeat := &mq.Schedule{Cron: r.FormValue("cron"), Zone: r.FormValue("zone")}
	return export, e.jobs.Send(r.Context(), &mq.Message{ID: export, Key: []byte(r.PathValue("customer")), Repeat: repeat})
}

func (e *exporter) list(r *http.Request) (string, error) {
	exports, err := e.exports.FindKey(r.Context(), r.PathValue("customer"))
	var lines []string
	for _, id := range slices.Sorted(maps.Keys(exports)) {
		lines = append(lines, fmt.Sprint(id, " ", exports[id].State))
	}
	return strings.Join(lines, "\n"), err
}

// erase ends the customer's jobs first, since a job that still runs would store a result again.
func (e *exporter) erase(r *http.Request) (string, error) {
	customer := r.PathValue("customer")
	if _, err := e.jobs.CancelKey(r.Context(), customer); err != nil {
		return "", err
	}
	_, err := e.exports.DeleteKey(r.Context(), customer)
	return "erased", err
}

func (e *exporter) watch(r *http.Request) (string, error) {
	export, err := e.exports.Get(r.Context(), r.URL.EscapedPath())
	if export.State == results.StateDone {
		return export.Result, nil
	}
	return fmt.Sprintf("%s, %d of %d pages %s", export.State, export.Progress, pages, export.Reason), err
}

func (e *exporter) cancel(r *http.Request) (string, error) {
	_, err := e.jobs.Cancel(r.Context(), r.URL.EscapedPath())
	return "cancelled", err
}

// run handles an export. After a failure or a restart it continues with the next page.
func (e *exporter) run(ctx context.Context, job *results.Job[int]) (string, error) {
	for page := job.Progress + 1; page <= pages; page++ {
		select {
		case <-e.limiter:
		case <-ctx.Done():
			return "", context.Cause(ctx) // mq.ErrCancelled after a DELETE
		}
		if err := e.fetchPage(ctx, job.Message.ID, page); err != nil {
			return "", err
		}
		if err := job.Save(ctx, page); err != nil {
			return "", err
		}
	}
	return fmt.Sprintf("done, %d pages", pages), nil
}

// textHandler responds with a line of text, or with an error.
type textHandler func(*http.Request) (string, error)

func (handle textHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch text, err := handle(r); {
	case err == nil:
		fmt.Fprintln(w, text)
	case errors.Is(err, mq.ErrNoMessage):
		http.NotFound(w, r)
	case errors.Is(err, mq.ErrInvalidRecord): // such as a malformed schedule
		http.Error(w, err.Error(), http.StatusBadRequest)
	default:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}
