package bench

import (
	"context"
	"fmt"

	"github.com/vivarium-go/vivarium/mq"
)

// groupKinds read a topic up to its end, feed a sink from it, or operate a group on it, on mem:.
var groupKinds = []Kind{
	{Name: "read-records", N: 50_000, try: onMemory(func(ctx context.Context, client *mq.Client, n int, cost *Cost) error {
		return readAll(ctx, client, 1, n, cost)
	})},
	{Name: "read-partitions", N: 200, try: onMemory(func(ctx context.Context, client *mq.Client, n int, cost *Cost) error {
		return readAll(ctx, client, n, 1, cost)
	})},
	{Name: "sink-records", N: 50_000, try: onSink(func(n int) (partitions, records int) { return 1, n })},
	{Name: "sink-partitions", N: 200, try: onSink(func(n int) (partitions, records int) { return n, 1 })},
	{Name: "group-lag-partitions", N: 200, try: onGroup(func(ctx context.Context, client *mq.Client) error {
		_, err := client.GroupLag(ctx, "g", "t")
		return err
	})},
	{Name: "await-group-partitions", N: 200, try: onGroup(func(ctx context.Context, client *mq.Client) error {
		return client.AwaitGroup(ctx, "g", "t")
	})},
	{Name: "reset-group-partitions", N: 200, try: onGroup(func(ctx context.Context, client *mq.Client) error {
		return client.ResetGroup(ctx, "g", "t", mq.AtStart())
	})},
}

// fillPartitions creates the topic "t", with some records in each partition.
func fillPartitions(ctx context.Context, client *mq.Client, partitions, records int) error {
	if err := client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: partitions}); err != nil {
		return err
	}
	producer, err := client.NewProducer(mq.ProducerConfig{Partitioner: mq.ManualPartitioner})
	if err != nil {
		return err
	}
	for i := range partitions * records {
		if err := producer.Send(ctx, &mq.Record{Topic: "t", Partition: int32(i % partitions), Value: []byte("value")}, nil); err != nil {
			return err
		}
	}
	return producer.Flush(ctx)
}

func readAll(ctx context.Context, client *mq.Client, partitions, records int, cost *Cost) error {
	if err := fillPartitions(ctx, client, partitions, records); err != nil {
		return err
	}
	return cost.measure(5, func(int) error {
		read := 0
		for _, err := range client.Read(ctx, "t", mq.AtStart(), mq.AtEnd()) {
			if err != nil {
				return err
			}
			read++
		}
		if read != partitions*records {
			return fmt.Errorf("%d of %d records were read", read, partitions*records)
		}
		return nil
	})
}

// onSink returns a trial of HandleBatch with stored positions. shape says what n stands for.
func onSink(shape func(n int) (partitions, records int)) trial {
	return onMemory(func(ctx context.Context, client *mq.Client, n int, cost *Cost) error {
		partitions, records := shape(n)
		if err := fillPartitions(ctx, client, partitions, records); err != nil {
			return err
		}
		const inBatches = true
		return cost.measure(1, func(int) error { return handleAll(ctx, client, "t", new(positionsOnly), n, inBatches) })
	})
}

// onGroup returns a trial of a call for the group "g", which has committed the ends of n partitions.
func onGroup(call func(context.Context, *mq.Client) error) trial {
	return onMemory(func(ctx context.Context, client *mq.Client, n int, cost *Cost) error {
		if err := fillPartitions(ctx, client, n, 1); err != nil {
			return err
		}
		ends := map[mq.TopicPartition]mq.CommittedOffset{}
		for partition := range int32(n) {
			ends[mq.TopicPartition{Topic: "t", Partition: partition}] = mq.CommittedOffset{Offset: 1}
		}
		if err := client.CommitOffsets(ctx, "g", ends); err != nil {
			return err
		}
		return cost.measure(20, func(int) error { return call(ctx, client) })
	})
}
