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
