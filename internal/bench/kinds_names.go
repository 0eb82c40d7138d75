package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/cli/queuecli"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// nameKinds set or list named jobs, of which a queue has n, each for another tenant.
var nameKinds = []Kind{
	{Name: "replace-keyed", N: 10_000, Each: "Send", try: onDisk(replaceAmong(mq.Message{Replace: true, Delay: time.Hour}))},
	{Name: "replace-plain-keyed", N: 10_000, Each: "Send", try: onDisk(replaceAmong(mq.Message{Delay: time.Hour}))},
	{Name: "schedule-changes", N: 10_000, Each: "Send", try: onDisk(replaceAmong(mq.Message{Repeat: yearly}))},
	{Name: "schedules-command", N: 10_000, try: underMqtest(listSchedules)},
	{Name: "schedules-console", N: 10_000, Each: "search", try: underMqtest(findSchedule)},
}

var yearly = &mq.Schedule{Cron: "30 2 29 2 *", Zone: "Europe/Berlin"}

func jobOfTenant(like mq.Message, tenant int) *mq.Message {
	like.ID = fmt.Sprint("t", tenant, "/report")
	like.Key = fmt.Append(nil, "t", tenant)
	like.Value = payload(jobBytes)
	return &like
}

// fillWithNames returns a queue with a job for each of n tenants.
func fillWithNames(ctx context.Context, client *mq.Client, n int, like mq.Message) (*mq.Queue, error) {
	q, err := declareJobQueue(ctx, client, "jobs")
	if err != nil {
		return nil, err
	}
	jobs := make([]*mq.Message, n)
	for tenant := range jobs {
		jobs[tenant] = jobOfTenant(like, tenant)
	}
	for some := range slices.Chunk(jobs, 100) {
		if err := q.Send(ctx, some...); err != nil {
			return nil, err
		}
	}
	_, err = q.Info(ctx) // waits until the brokers have read them
	return q, err
}

// replaceAmong replaces some of the jobs. The count at the end waits for the brokers' part.
func replaceAmong(like mq.Message) clientSteps {
	const replaced = 1000
	return func(ctx context.Context, client *mq.Client, n int, cost *Cost) error {
		q, err := fillWithNames(ctx, client, n, like)
		if err != nil {
			return err
		}
		replacement := like
		replacement.Replace = like.Repeat == nil

		defer cost.share(replaced)
		return cost.measure(1, func(int) error {
			for i := range replaced {
				if err := q.Send(ctx, jobOfTenant(replacement, i*7919%n)); err != nil {
					return err
				}
			}
			return awaitInfo(ctx, q, func(info mq.QueueInfo) bool { return info.Delayed+info.Schedules == int64(n) })
		})
	}
}

func listSchedules(ctx context.Context, cluster *mqtest.Cluster, client *mq.Client, n int, cost *Cost) error {
	if _, err := fillWithNames(ctx, client, n, mq.Message{Repeat: yearly}); err != nil {
		return err
	}
	return cost.measure(1, func(int) error {
		var out strings.Builder
		err := queuecli.RunOn(ctx, cluster.Network, []string{"delayed", "jobs", "-server", cluster.Addrs()[0]}, &out, io.Discard)
		if listed := strings.Count(out.String(), yearly.Zone); err == nil && listed != n {
			return fmt.Errorf("the command lists %d of %d schedules", listed, n)
		}
		return err
	})
}

func findSchedule(ctx context.Context, cluster *mqtest.Cluster, client *mq.Client, n int, cost *Cost) error {
	if _, err := fillWithNames(ctx, client, n, mq.Message{Repeat: yearly}); err != nil {
		return err
	}
	find := func(tenant int) error {
		var result struct{ Messages []struct{ Repeat string } }
		address := fmt.Sprint("http://localhost/api/find?queue=jobs&id=t", tenant%n, "/report")
		err := callConsole(cluster, httptest.NewRequestWithContext(ctx, http.MethodGet, address, nil), &result)
		if err == nil && len(result.Messages) != 1 {
			return errors.New("the console does not find the schedule")
		}
		return err
	}
	if err := find(0); err != nil { // the first search makes the brokers index the IDs
		return err
	}
	return cost.measure(5, find)
}
