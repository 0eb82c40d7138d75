package typed_test

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/typed"
)

func TestJSONRefusesWhatIsNoValue(t *testing.T) {
	var orders typed.Adapter[*order]
	for _, data := range []string{"", "null", " null\n", "{} {}", `{"Count":"2"}`, "[]"} {
		o, err := orders.Decode([]byte(data))
		require.ErrorContains(t, err, "cannot decode *typed_test.order", "%q", data)
		require.Nil(t, o)
	}
	_, err := orders.Message(nil)
	require.ErrorContains(t, err, "cannot encode *typed_test.order: the value is null")
	require.ErrorContains(t, typed.Adapter[float64]{}.Send(t.Context(), nil, 1, math.NaN()), "NaN", "before anything is sent")

	require.Equal(t, &order{Item: "tea"}, must(orders.Decode([]byte(`{"Item":"tea","Later":1}`))))
	var lists typed.Adapter[[]int]
	require.Nil(t, must(lists.Decode(must(lists.Encode(nil)))))
	require.EqualValues(t, "null", must(typed.Adapter[json.RawMessage]{}.Decode([]byte("null"))))
}

func TestEncodeMakesNoTombstone(t *testing.T) {
	require.NotNil(t, must(typed.Adapter[[]byte]{Codec: typed.Bytes{}}.Encode(nil)))
}

func TestTombstoneCanBeHandled(t *testing.T) {
	var numbers typed.Adapter[int]
	var got []string
	put := func(_ context.Context, n int, r *mq.Record) error {
		got = append(got, fmt.Sprintf("%s=%d", r.Key, n))
		return nil
	}
	handle := numbers.ChangeHandler(put, func(_ context.Context, r *mq.Record) error {
		got = append(got, fmt.Sprintf("-%s", r.Key))
		return nil
	})
	ctx, tombstone := t.Context(), &mq.Record{Key: []byte("a")}

	require.NoError(t, handle(ctx, &mq.Record{Key: []byte("a"), Value: []byte("1")}))
	require.NoError(t, handle(ctx, tombstone))
	require.ErrorContains(t, handle(ctx, &mq.Record{Value: []byte{}}), "cannot decode", "an empty value is no tombstone")
	require.NoError(t, numbers.ChangeHandler(put, nil)(ctx, tombstone))
	require.ErrorContains(t, numbers.RecordHandler(put)(ctx, tombstone), "tombstone, which Adapter.ChangeHandler")
	require.Equal(t, []string{"a=1", "-a"}, got)
}

func TestBatchWithABadRecordIsRejected(t *testing.T) {
	var got []int
	handle := typed.Adapter[int]{}.BatchHandler(func(_ context.Context, values []int, _ []*mq.Record) error {
		got = append(got, values...)
		return nil
	})
	one, two := &mq.Record{Value: []byte("1")}, &mq.Record{Value: []byte("2")}
	require.NoError(t, handle(t.Context(), []*mq.Record{one, two}))
	for _, bad := range []*mq.Record{{Value: []byte("x")}, {}} {
		verdict, _ := mq.VerdictOf(handle(t.Context(), []*mq.Record{one, bad}))
		require.True(t, verdict.Reject)
	}
	require.Equal(t, []int{1, 2}, got)
}
