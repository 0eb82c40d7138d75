package queueadmin

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

func TestRequestsKeepAnyName(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		name := make([]byte, 1+r.IntN(20))
		for i := range name {
			name[i] = byte(r.Uint32())
		}
		want := &Request{CancelDelayed, []Queue{{Name: Name(name), Cancel: map[int32][]int64{r.Int32(): {r.Int64()}}}}}
		got, err := ParseRequest(JSON(want))
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

func TestRequestWithAKeyNamesAnotherOperation(t *testing.T) {
	want := &Request{Cancel, []Queue{{Name: "q", Key: "\xff"}}}
	sent := wire.Tagged(&want.Message().(*kmsg.DescribeShareGroupOffsetsRequest).UnknownTags, wire.QueueAdminTag)
	require.JSONEq(t, `{"op":"cancelByKey","queues":[{"name":"q","key":"%FF"}]}`, string(sent))
	got, err := ParseRequest(sent)
	require.NoError(t, err)
	require.Equal(t, want, got)
}

func TestBadRequests(t *testing.T) {
	for text, why := range map[string]string{
		`{"op":"purge"}`: "0 queues", `{"op":"purge","queues":[{}]}`: "no name", `{"op":"purge","queues":[{"name":"a"},{"name":"b"}]}`: "2 queues",
		`{"op":"burn"}`: "unsupported", `{"op":"describe","queues":[{"name":"%"}]}`: "escape", strings.Repeat("{", 200_000): "objects",
		`{"op":"describe","queues":[{"name":"a","assumed":{"subjects":["a..b"]}}]}`: "pattern",
		`{"op":"cancel","queues":[{"name":"a","key":"k"}]}`:                         "operation by key", `{"op":"cancelByKey","queues":[{"name":"a"}]}`: "needs a key",
		`{"op":"findByKey","queues":[{"name":"a","key":"k","id":"i"}]}`: "both",
	} {
		_, err := ParseRequest([]byte(text))
		require.ErrorContains(t, err, why)
	}
}

func FuzzParseRequest(f *testing.F) {
	f.Add(JSON(&Request{CountDead, []Queue{{Name: "q", Redriven: map[int32]Position{0: {1, "v1.1.1", 2, Cut{1, 1}, [16]byte{7}}}}}}))
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, err := ParseRequest(b); err == nil {
			require.NotEmpty(t, r.Queues)
		}
	})
}

// Broker 1 coordinates two queues and leads the topic of one. Broker 2 hangs.
func TestABrokerThatHangsHidesOnlyItsPart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		send := func(ctx context.Context, broker int32, req kmsg.Request) (kmsg.Response, error) {
			if broker == 2 {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			r, err := ParseRequest(wire.Tagged(&req.(*kmsg.DescribeShareGroupOffsetsRequest).UnknownTags, wire.QueueAdminTag))
			here, there := Result{Name: "here", Definition: &Definition{}}, Result{Name: "there", Definition: &Definition{}}
			if r.Op == CountMessages {
				here.Sizes, there.Sizes = map[string]int32{"a": 1}, map[string]int32{"b": 1}
				here.Parts = []Part{{Place: Place{"a", 0}, Counts: Counts{Ready: 3}}}
			}
			resp := new(kmsg.DescribeShareGroupOffsetsResponse)
			resp.UnknownTags.Set(wire.QueueAdminTag, JSON(&Response{Results: []Result{here, there}}))
			return resp, errors.Join(err, ctx.Err())
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		infos, err := (&Cluster{Brokers: []int32{1, 2}, Send: send}).Count(ctx, Queue{Name: "here"}, Queue{Name: "there"})
		require.NoError(t, err)
		require.Equal(t, &Info{Name: "here", Ready: 3}, infos[0])
		require.ErrorContains(t, infos[1].Error, "partition 0 of b (broker 2: ")
	})
}

func TestABrokerWithoutTheProtocol(t *testing.T) {
	_, err := Results(new(kmsg.DescribeShareGroupOffsetsResponse))
	require.Equal(t, kerr.UnsupportedVersion, err.(*Error).Code)
}
