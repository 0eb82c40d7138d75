//go:build integration

package admin

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

// slowLeader leads one partition, and searches one offset for each request, in 200 ms.
type slowLeader struct {
	end, marked int64
	epoch       int32
}

func (l *slowLeader) send(ctx context.Context, _ int32, req kmsg.Request) (kmsg.Response, error) {
	if err := retry.Sleep(ctx, 200*time.Millisecond); err != nil {
		return nil, err
	}
	r, err := queueadmin.ParseRequest(wire.Tagged(&req.(*kmsg.DescribeShareGroupOffsetsRequest).UnknownTags, wire.QueueAdminTag))
	if err != nil {
		return nil, err
	}

	from := r.Queues[0].From["mail"][0]
	part := queueadmin.Part{Topic: "mail", Epoch: l.epoch, End: &l.end, Cursor: from + 1}
	if part.Cursor >= l.end {
		part.Cursor = -1
	}
	if from == l.marked {
		mark := queueadmin.Header{Key: share.HeaderAsks, Value: share.Guarantees{Ordered: true}.Mark("mail")}
		part.Messages = []queueadmin.Message{{Headers: []queueadmin.Header{mark}}}
	}
	result := queueadmin.Result{Name: "mail", Sizes: map[string]int32{"mail": 1}, Parts: []queueadmin.Part{part}}
	resp := new(kmsg.DescribeShareGroupOffsetsResponse)
	resp.UnknownTags.Set(wire.QueueAdminTag, queueadmin.JSON(&queueadmin.Response{Results: []queueadmin.Result{result}}))
	return resp, nil
}

func TestSearchForMarksContinuesWithTheNextRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := &slowLeader{end: 30, marked: -1}
		searched := map[queuePartition]searchedTo{}
		request := func() (bool, error) {
			ctx, cancel := context.WithTimeout(t.Context(), keyOrderWaitMax)
			defer cancel()
			jobs := topicJobs{cluster: &queueadmin.Cluster{Brokers: []int32{1}, Send: leader.send}, topic: "mail"}
			return jobs.listsMark(ctx, queueadmin.ListWaiting, queueadmin.Queue{Name: "mail"}, searched)
		}
		requireFound := func(want bool, why string) {
			found, err := request()
			require.NoError(t, err, why)
			require.Equal(t, want, found, why)
		}

		_, err := request()
		require.ErrorIs(t, err, errLongBacklog)
		requireFound(false, "the second request gets to the end")

		leader.end, leader.marked = 31, 30
		requireFound(true, "a job has arrived since")

		leader.epoch, leader.marked = 1, 5
		requireFound(true, "another leader has other records")
	})
}
