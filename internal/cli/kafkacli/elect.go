package kafkacli

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/base/retry"
	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/mq"
)

// elections are the values of elect's -type, which are those of kafka-leader-election.sh.
var elections = map[string]mq.Election{"preferred": mq.ElectPreferred, "unclean": mq.ElectUnclean}

// Elect requests preferred or unclean leader elections, and prints the leaders. Before an unclean election it prints
// where each replica's log ends.
func Elect(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	set := cmdline.NewFlags("elect")
	server := cmdline.ServerFlag(set, "127.0.0.1:9092", "host:port[,host:port…] of Kafka brokers")
	kind := set.String("type", "preferred", "preferred: the first replica, if it is in sync; unclean: where there is no leader, the live replica with the best log, accepting that what it does not have is lost")
	all := set.Bool("all", false, "all partitions that need an election of this type")
	commandConfig := set.String("command-config", "", cmdline.CommandConfigUsage)
	var secretFile string
	cmdline.SecretFlag(set, &secretFile)
	_ = set.Parse(args) // to find out where the flags end
	flags := args[:len(args)-set.NArg()]
	operands := set.Args()
	if err := cmdline.Parse(set, flags, stderr); err != nil {
		return err
	}

	how, known := elections[*kind]
	if !known {
		return fmt.Errorf("%w: -type %q is neither preferred nor unclean", cmdline.ErrUsage, *kind)
	}
	if *all == (len(operands) > 0) { // either -all or a topic, but not both
		return fmt.Errorf("%w: elect [-server HOST:PORT,…] [-type preferred|unclean] -all | TOPIC [PARTITION…]", cmdline.ErrUsage)
	}

	cfg, err := cmdline.KafkaClient(*server, *commandConfig, secretFile)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, cmdline.ServerWait)
	defer cancel()
	c, err := cmdline.ConnectKafka(ctx, cfg, func(line string) { fmt.Fprintln(stderr, "vivarium elect:", line) })
	if err != nil {
		return err
	}
	defer c.Close()

	partitions, err := toElect(ctx, c, how, operands)
	if err != nil {
		return err
	}

	if how == mq.ElectUnclean {
		if err := printReplicas(ctx, c, partitions, stdout); err != nil {
			return err
		}
	}

	if err := c.ElectLeaders(ctx, how, partitions...); err != nil {
		return err
	}
	return printLeaders(ctx, c, partitions, stdout)
}

// printLeaders prints the leaders after an election. The broker that responds may not know them all yet, so it asks
// again, for two seconds at most.
func printLeaders(ctx context.Context, c *mq.Client, partitions []mq.TopicPartition, stdout io.Writer) error {
	const attemptsMax, pause = 40, 50 * time.Millisecond
	for attempt := 1; ; attempt++ {
		var lines strings.Builder
		allHaveLeaders := true
		err := describeEach(ctx, c, partitions, func(tp mq.TopicPartition, p mq.PartitionInfo) {
			allHaveLeaders = allHaveLeaders && p.Leader >= 0
			fmt.Fprintf(&lines, "%s %d leader=%d\n", tp.Topic, p.Partition, p.Leader)
		})
		lastAttempt := err != nil || allHaveLeaders || attempt == attemptsMax
		if lastAttempt || retry.Sleep(ctx, pause) != nil {
			fmt.Fprint(stdout, lines.String())
			return err
		}
	}
}

// describeEach calls visit for those of the partitions that exist. It describes each topic once.
func describeEach(ctx context.Context, c *mq.Client, partitions []mq.TopicPartition, visit func(mq.TopicPartition, mq.PartitionInfo)) (err error) {
	var info mq.TopicInfo
	for _, tp := range partitions {
		if info.Name != tp.Topic {
			if info, err = c.DescribeTopic(ctx, tp.Topic); err != nil {
				return err
			}
		}
		if int(tp.Partition) < len(info.Partitions) {
			visit(tp, info.Partitions[tp.Partition])
		}
	}
	return nil
}

// printReplicas prints where the log of each replica ends.
func printReplicas(ctx context.Context, c *mq.Client, partitions []mq.TopicPartition, stdout io.Writer) error {
	failedBrokers := map[int32]error{} // brokers that have not responded are not asked again
	return describeEach(ctx, c, partitions, func(tp mq.TopicPartition, p mq.PartitionInfo) {
		for _, broker := range p.Replicas {
			var description string
			err := failedBrokers[broker]
			if err == nil {
				description, err = logEnd(ctx, c, broker, tp)
			}
			if err != nil {
				failedBrokers[broker] = err
				description = fmt.Sprintf("unknown=%q", err)
			}
			fmt.Fprintf(stdout, "%s %d replica=%d in-sync=%t %s\n", tp.Topic, tp.Partition, broker, slices.Contains(p.ISR, broker), description)
		}
	})
}

const (
	// anyReplica is the replica id with which ListOffsets asks a broker about its own replica, leader or follower.
	anyReplica = -2
	// logEndTimeout bounds the wait for one broker.
	logEndTimeout = 3 * time.Second
)

// logEnd describes the end of a broker's replica. An error says that the broker has not responded.
func logEnd(ctx context.Context, c *mq.Client, broker int32, tp mq.TopicPartition) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, logEndTimeout)
	defer cancel()
	asked := kmsg.NewListOffsetsRequestTopicPartition()
	asked.Partition = tp.Partition
	asked.Timestamp = mq.OffsetLatest
	req := kmsg.NewPtrListOffsetsRequest()
	req.Version = 5
	req.ReplicaID = anyReplica
	req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: tp.Topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{asked}}}
	resp, err := c.RoundTrip(ctx, broker, req)
	if err != nil {
		return "", err
	}

	topics := resp.(*kmsg.ListOffsetsResponse).Topics
	if len(topics) != 1 || len(topics[0].Partitions) != 1 {
		return "", mq.ErrProtocol
	}

	p := topics[0].Partitions[0]
	if p.ErrorCode != 0 {
		return fmt.Sprintf("unknown=%q", mq.Error(p.ErrorCode).Error()), nil
	}
	return fmt.Sprintf("last-epoch=%d end=%d", p.LeaderEpoch, p.Offset), nil
}

// parsePartitions returns the partitions of a topic whose numbers the command line gives.
func parsePartitions(topic string, numbers []string) (partitions []mq.TopicPartition, _ error) {
	for _, text := range numbers {
		n, err := strconv.ParseInt(text, 10, 32)
		if err != nil || n < 0 {
			return nil, fmt.Errorf("%w: %q is not the number of a partition", cmdline.ErrUsage, text)
		}
		partitions = append(partitions, mq.TopicPartition{Topic: topic, Partition: int32(n)})
	}
	return partitions, nil
}

// toElect returns the partitions that the operands TOPIC [PARTITION…] name. Without operands it returns all partitions
// that need an election of this type.
func toElect(ctx context.Context, c *mq.Client, how mq.Election, operands []string) (partitions []mq.TopicPartition, _ error) {
	if len(operands) > 1 {
		return parsePartitions(operands[0], operands[1:])
	}

	wholeTopic := len(operands) == 1
	topics, err := c.Topics(ctx, operands...)
	if err != nil {
		return nil, err
	}

	for _, t := range topics {
		for _, p := range t.Partitions {
			notPreferred := how == mq.ElectPreferred && len(p.Replicas) > 0 && p.Leader != p.Replicas[0]
			if wholeTopic || p.Leader < 0 || notPreferred {
				partitions = append(partitions, mq.TopicPartition{Topic: t.Name, Partition: p.Partition})
			}
		}
	}
	return partitions, nil
}
