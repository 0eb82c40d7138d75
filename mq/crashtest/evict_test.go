package crashtest

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// The timing of real time runs in a bubble here. internal/interop/testkit has rounds that really take their time.
//
//ci:race
func TestLostProcessesLeaveTheirGroupAtOnce(t *testing.T) {
	for _, protocol := range []mq.GroupProtocol{mq.GroupProtocolClassic, mq.GroupProtocolConsumer} {
		consume := func(ctx context.Context, p *Process) error {
			client, err := p.Connect(ctx)
			if err != nil {
				return err
			}
			defer client.Close()
			consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: "billing", Topics: []string{"orders"}, GroupProtocol: protocol})
			if err != nil {
				return err
			}
			return consumer.Handle(ctx, mq.HandleConfig{}, func(context.Context, *mq.Record) error { return nil })
		}

		synctest.Test(t, func(t *testing.T) {
			c := mqtest.Start(t)
			c.CreateTopic("orders", 1)
			s := &service{name: "billing", run: consume, t: t, cluster: c, story: newStory(1, realTime), timing: realTime}
			s.start(1)
			c.WaitMembers("billing", 1)

			c.Patience = 2 * time.Second
			s.living()[0].kill()
			testwait.Sleep(time.Second)
			require.Equal(t, "/billing-1.2", c.WaitMembers("billing", 1).Members[0].Host)

			f := fault{cluster: c, story: s.story, timing: realTime, victim: s.living()[0]}
			join := f.awaitTakeover()
			c.WaitMembers("billing", 0)
			join()

			s.stop()
			for _, p := range s.processes() {
				require.True(t, p.task.wait(time.Minute))
			}
		})
	}
}
