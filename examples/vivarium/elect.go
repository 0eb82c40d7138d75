package main

import (
	"context"
	"fmt"
	"io"
	"strconv"

	"github.com/vivarium-go/vivarium/mq"
)

// elections are the values of elect's -type, which are those of kafka-leader-election.sh.
var elections = map[string]mq.Election{"preferred": mq.ElectPreferred, "unclean": mq.ElectUnclean}

// elect has leaders of partitions elected, where none can be without a person's
// word too, and prints who leads.
func elect(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	set := newFlags("elect")
	server := set.String("server", "127.0.0.1:9092", "host:port[,host:port…] of Kafka brokers")
	kind := set.String("type", "preferred", "preferred: the first replica, if it is in sync; unclean: any that is alive, where there is no leader, accepting that what it does not have is lost")
	all := set.Bool("all", false, "all partitions that need an election of this type")
	commandConfig := set.String("command-config", "", commandConfigUsage)
	_ = set.Parse(args) // to find out where the flags end
	flags, names := args[:len(args)-set.NArg()], set.Args()
	if err := parseFlags(set, flags, stderr); err != nil {
		return err
	}
	how, known := elections[*kind]
	if !known {
		return fmt.Errorf("%w: -type %q is neither preferred nor unclean", errUsage, *kind)
	}
	if *all == (len(names) > 0) {
		return fmt.Errorf("%w: elect [-server HOST:PORT,…] [-type preferred|unclean] -all | TOPIC [PARTITION…]", errUsage)
	}
	cfg, err := kafkaClient(*server, *commandConfig)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	c, err := mq.Connect(ctx, cfg)
	if err != nil {
		return err
	}
	defer c.Close()
	partitions, err := toElect(ctx, c, how, names)
	if err != nil {
		return err
	}
	if err := c.ElectLeaders(ctx, how, partitions...); err != nil {
		return err
	}
	for _, tp := range partitions {
		info, err := c.DescribeTopic(ctx, tp.Topic)
		if err != nil {
			return err
		}
		for _, p := range info.Partitions {
			if p.Partition == tp.Partition {
				fmt.Fprintf(stdout, "%s %d leader=%d\n", tp.Topic, p.Partition, p.Leader)
			}
		}
	}
	return nil
}

// toElect returns the partitions that are named, those of the topic if it is named
// alone, or without names all whose leader is not as an election would have it.
func toElect(ctx context.Context, c *mq.Client, how mq.Election, names []string) ([]mq.TopicPartition, error) {
	var partitions []mq.TopicPartition
	if len(names) > 1 {
		for _, text := range names[1:] {
			n, err := strconv.ParseInt(text, 10, 32)
			if err != nil || n < 0 {
				return nil, fmt.Errorf("%w: %q is not the number of a partition", errUsage, text)
			}
			partitions = append(partitions, mq.TopicPartition{Topic: names[0], Partition: int32(n)})
		}
		return partitions, nil
	}
	topics, err := c.Topics(ctx, names...)
	if err != nil {
		return nil, err
	}
	for _, t := range topics {
		for _, p := range t.Partitions {
			stray := how == mq.ElectPreferred && len(p.Replicas) > 0 && p.Leader != p.Replicas[0]
			if len(names) > 0 || p.Leader < 0 || stray {
				partitions = append(partitions, mq.TopicPartition{Topic: t.Name, Partition: p.Partition})
			}
		}
	}
	return partitions, nil
}
