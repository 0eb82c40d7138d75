package table_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/table"
)

// One member counts the added partition first. The other must not go on accepting a key by the old count.
func TestProcessLosesNoChangeWhenPartitionsAreAdded(t *testing.T) {
	key := ""
	for i := 0; key == ""; i++ { // it moves from the first member to the second
		r := &mq.Record{Key: fmt.Append(nil, "moving", i)}
		if mq.DefaultPartitioner(r, 2, 0) == 0 && mq.DefaultPartitioner(r, 3, 0) == 1 {
			key = string(r.Key)
		}
	}

	for first := range 2 {
		withStage(t, 1, func(s *stage) {
			s.create(2, false)
			s.cluster.CreateTopic("in", 2)
			s.cluster.CreateTopic("dead", 1)
			var members []*table.Table[int]
			for range 2 {
				tb := s.openWith(s.connect(mq.ClientConfig{}))
				members = append(members, tb)
				process(s, tb, withLetters, increment)
				testwait.Sleep(10 * time.Second)
			}
			s.input(keyIn(0, 2)+"=", keyIn(1, 2)+"=") // a member's first transaction would notice another writer
			testwait.Sleep(11 * time.Second)

			require.NoError(s, s.client.CreatePartitions(s.ctx, "in", 3))
			require.NoError(s, s.client.CreatePartitions(s.ctx, "t", 3))
			require.NoError(s, members[first].Sync(s.ctx)) // which begins a new turn
			testwait.Sleep(100 * time.Millisecond)

			const rounds = 20
			producer := must(s.client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner}))
			for range rounds {
				for partition := range int32(2) { // by the old count and by the new one
					require.NoError(s, producer.Send(s.ctx, &mq.Record{Topic: "in", Partition: partition, Key: []byte(key)}, nil))
				}
				testwait.Sleep(10 * time.Millisecond)
			}
			require.NoError(s, producer.Close())
			counted := s.processed(s.open())[key]
			require.Equal(s, 2*rounds, counted+len(s.cluster.Records("dead")))
		})
	}
}
