package typed

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
)

type (
	mail struct {
		To string `json:"recipient,omitempty"`
	}
	invoice struct{ Customer int }
)

func TestMessageOfAnotherTypeIsADeadLetter(t *testing.T) {
	for name, test := range map[string]struct {
		cfg           mq.QueueConfig
		handled, dead int
	}{
		"job":   {mq.JobQueue("mail"), 2, 1},
		"event": {mq.EventQueue("audit.mail", "mail"), 2, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			client, err := mq.OpenWith(t.Context(), "mem:", mq.ClientConfig{Logger: new(testlog.Buffer).Logger()})
			require.NoError(t, err)
			defer client.Close()
			q, err := client.NewQueue(test.cfg)
			require.NoError(t, err)
			require.NoError(t, Adapter[invoice]{}.Send(t.Context(), q, invoice{17}))
			require.NoError(t, Adapter[mail]{}.Send(t.Context(), q, mail{}, mail{"ann"}))

			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			handled := 0
			require.NoError(t, q.Receive(ctx, Adapter[mail]{}.Handler(func(context.Context, mail, *mq.Message) error {
				handled++
				return nil
			})))
			info, err := q.Info(t.Context())
			require.NoError(t, err)
			require.Equal(t, test.handled, handled, name)
			require.EqualValues(t, test.dead, info.Dead, name)
		})
	}
}

func TestOnlyForeignObjectsDecodeNothing(t *testing.T) {
	for data, want := range map[string]bool{`{}`: false, `{"Recipient":""}`: false, `{"recipient":null,"Later":1}`: false, `{"To":"ann"}`: true} {
		v, err := Adapter[*mail]{}.Decode([]byte(data))
		require.NoError(t, err)
		require.Equal(t, want, Adapter[*mail]{}.decodedNothing(v, []byte(data)), data)
		require.False(t, Adapter[struct{}]{}.decodedNothing(struct{}{}, []byte(data)), data)
	}
}
