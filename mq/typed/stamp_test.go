package typed

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
)

type (
	origin struct{ Shop string }
	placed struct {
		*origin
		ID     int    `json:"id"`
		Item   string `json:"item"`
		Coupon string `json:"coupon,omitempty"`
	}
	cancelled struct {
		ID     int
		Reason string `json:",omitempty"`
	}
	envelope[T any] struct {
		Data T `json:",embed"`
	}
)

// refusal returns the error of T's handlers for an event, which must be the same for a message and a record.
func refusal[T any](t *testing.T, m *mq.Message) error {
	err := Adapter[T]{}.Handler(func(context.Context, T, *mq.Message) error { return nil })(t.Context(), m)
	handle := Adapter[T]{}.RecordHandler(func(context.Context, T, *mq.Record) error { return nil })
	require.Equal(t, err, handle(t.Context(), &mq.Record{Value: m.Value, Headers: m.Headers}))
	return err
}

func messageOf[T any](t *testing.T, v T) *mq.Message {
	m, err := Adapter[T]{}.Message(v)
	require.NoError(t, err)
	r, err := Adapter[T]{}.Record("t", nil, v)
	require.NoError(t, err)
	require.Equal(t, m.Headers, r.Headers)
	return m
}

func TestEventOfAnotherTypeIsRejected(t *testing.T) {
	m := messageOf(t, &placed{ID: 1, Item: "tea"})
	require.Equal(t, "placed,coupon,Shop", string(m.Headers[0].Value[len("01234567,"):]))
	require.ErrorContains(t, refusal[cancelled](t, m), `typed.cancelled: the event's type is "placed", which has no field Reason`)
	require.ErrorContains(t, refusal[*cancelled](t, m), "omitzero")
	require.Error(t, refusal[struct{ ID, Weight int }](t, m))
	require.ErrorContains(t, refusal[envelope[invoice]](t, messageOf(t, envelope[cancelled]{})), `"envelope[cancelled]"`)

	job := context.WithValue(t.Context(), queueseam.IsJobKey{}, true)
	require.NoError(t, Adapter[cancelled]{}.Handler(func(context.Context, cancelled, *mq.Message) error { return nil })(job, m))
}

func TestAdapterOfAnInterfaceNamesTheTypeOfItsValue(t *testing.T) {
	for _, event := range []any{placed{ID: 1}, &placed{ID: 1}} {
		m := messageOf(t, event)
		require.ErrorContains(t, refusal[cancelled](t, m), `the event's type is "placed"`)
		require.NoError(t, refusal[placed](t, m))
		require.NoError(t, refusal[any](t, m))
	}
	require.Empty(t, messageOf[any](t, nil).Headers)
	require.Empty(t, messageOf[any](t, 7).Headers)
}

func TestJobIsAJobWithAnyContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		client, err := mq.Open(ctx, "mem:")
		require.NoError(t, err)
		defer client.Close()
		jobs, err := client.NewQueue(mq.JobQueue("jobs"))
		require.NoError(t, err)
		require.NoError(t, Adapter[placed]{}.Send(ctx, jobs, placed{ID: 1}))

		handle := Adapter[cancelled]{}.Handler(func(context.Context, cancelled, *mq.Message) error { return nil })
		for m, err := range jobs.Messages(ctx) {
			require.NoError(t, err)
			require.NoError(t, handle(ctx, m))
			break
		}
	})
}

func TestEventReachesItsViewsAndLaterReleases(t *testing.T) {
	m := messageOf(t, placed{ID: 1, Item: "tea"})
	type (
		renamed placed
		placed  struct{ ID, Count int }
		parcel  struct {
			ID     int
			Weight int `json:",omitzero"`
		}
		a         struct{ Twice int }
		b         struct{ Twice int }
		ambiguous struct {
			a
			b
		}
	)
	require.NoError(t, refusal[struct{ Coupon, Shop string }](t, m), "fields that this value omits")
	require.NoError(t, refusal[renamed](t, m))
	require.NoError(t, refusal[placed](t, m))
	require.NoError(t, refusal[parcel](t, m))
	require.NoError(t, refusal[ambiguous](t, m))
	require.NoError(t, refusal[map[string]any](t, m))
}

func TestOnlyTheStampOfTheValueCounts(t *testing.T) {
	m := messageOf(t, placed{ID: 1})
	require.NoError(t, refusal[cancelled](t, &mq.Message{Value: m.Value}))
	for n := range len("01234567,") {
		cut := []mq.Header{{Key: stampHeader, Value: m.Headers[0].Value[:n]}}
		require.NoError(t, refusal[cancelled](t, &mq.Message{Value: m.Value, Headers: cut}))
	}

	next := messageOf(t, invoice{17})
	m.Value = next.Value
	require.NoError(t, refusal[cancelled](t, m))
	m.Headers = append(m.Headers, next.Headers...)
	require.ErrorContains(t, refusal[cancelled](t, m), `"invoice"`)
}
