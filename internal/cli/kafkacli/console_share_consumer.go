package kafkacli

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
)

var consoleShareConsumerTool = &tool{
	name: "console-share-consumer", script: "kafka-console-share-consumer", run: consoleShareConsumer,
	about: "prints the records of a topic as a member of a share group",
	flags: slices.Concat([]flag{
		bootstrapFlag, secretFlag,
		{"topic", "NAME", "the topic"},
		{"group", "NAME", "sets group.id"},
		{"max-messages", "INT", "exit after this many records"},
		{"timeout-ms", "INT", "exit when no record has arrived for this long"},
		{"release", "", "release the printed records, so that they are delivered again"},
		{"reject", "", "reject the printed records"},
		{"reject-message-on-error", "", "reject a record that cannot be formatted, and continue"},
		{"command-property|consumer-property", "KEY=VALUE…", "a property of the consumer"},
		{"command-config|consumer-config", "FILE", "properties of the consumer"},
	}, printFlags),
}

func consoleShareConsumer(c *call) error {
	if err := cmp.Or(c.exactlyOneOf("topic"), c.atMostOneOf("reject", "release")); err != nil {
		return err
	}
	deliveries := 0 // of the record that is being printed
	verdict := ackAccept
	if c.hasFlag("release") {
		verdict = ackRelease
	} else if c.hasFlag("reject") {
		verdict = ackReject
	}

	format, err := newFormatter(c, func(dst []byte, _ *mq.Record) ([]byte, error) {
		return fmt.Appendf(dst, "Delivery:%d", deliveries), nil
	})
	if err != nil {
		return err
	}

	p := newPrinter(c, format)
	m, err := newShareMember(&p.consumption, c.tool.name)
	if err != nil {
		return err
	}

	m.handleRecord = func(r *mq.Record, count int) (int8, error) {
		deliveries = count
		if omitted, err := p.print(r, c.hasFlag("reject-message-on-error")); omitted || err != nil {
			return ackReject, err
		}
		return verdict, nil
	}
	return p.consume(m.receive)
}
