package results_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/results"
	"github.com/vivarium-go/vivarium/mq/typed"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// The progress is the number of pages that are done, and the result is a text.
func Example() {
	ctx := context.Background()
	client, err := mq.Open(ctx, "mem:")
	check(err)
	defer client.Close()
	queue, err := client.NewQueue(mq.JobQueue("exports"))
	check(err)
	exports, err := results.Open[int, string](ctx, client, queue, 24*time.Hour)
	check(err)

	type request struct{ Pages int }
	var requests typed.Adapter[request]
	export := func(ctx context.Context, r request, job *results.Job[int]) (string, error) {
		for page := job.Progress + 1; page <= r.Pages; page++ {
			fmt.Println("exporting page", page)
			if err := job.Save(ctx, page); err != nil {
				return "", err
			}
			if page == 2 {
				return "", mq.RetryAfter(time.Millisecond, errors.New("the server has hung up"))
			}
		}
		return fmt.Sprint(r.Pages, " pages"), nil
	}
	client.Go(func(ctx context.Context) error {
		return queue.Receive(ctx, exports.Handler(results.Typed(requests, export)))
	})

	m, err := requests.Message(request{Pages: 3})
	check(err)
	m.ID = "export-17"
	check(queue.Send(ctx, m))
	record, err := exports.Wait(ctx, "export-17")
	check(err)
	fmt.Printf("%s: %s\n", record.State, record.Result)
	// Output:
	// exporting page 1
	// exporting page 2
	// exporting page 3
	// done: 3 pages
}

// An export saves its progress after each page, and any process can wait for its result.
func ExampleStore_Wait() {
	ctx := context.Background()
	client, err := mq.Open(ctx, "mem:")
	check(err)
	defer client.Close()
	queue, err := client.NewQueue(mq.JobQueue("exports"))
	check(err)
	const pages = 2
	exportPage := func(_ context.Context, m *mq.Message, page int) error {
		_, err := fmt.Println(m.ID, "page", page)
		return err
	}

	exports, err := results.Open[int, string](ctx, client, queue, 24*time.Hour)
	check(err)
	export := exports.Handler(func(ctx context.Context, job *results.Job[int]) (string, error) {
		for page := job.Progress + 1; page <= pages; page++ { // a retry continues after the last saved page
			if err := exportPage(ctx, job.Message, page); err != nil {
				return "", err
			}
			if err := job.Save(ctx, page); err != nil {
				return "", err
			}
		}
		return "/downloads/" + job.Message.ID, nil
	})
	client.Go(func(ctx context.Context) error { return queue.Receive(ctx, export) })

	check(queue.Send(ctx, &mq.Message{ID: "acme/export-17", Key: []byte("acme")}))
	record, err := exports.Wait(ctx, "acme/export-17") // Get returns at once
	check(err)
	fmt.Println(record.State, record.Result)
	// Output:
	// acme/export-17 page 1
	// acme/export-17 page 2
	// done /downloads/acme/export-17
}
