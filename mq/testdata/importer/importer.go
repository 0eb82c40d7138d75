// Package importer stands for a package of a service. The part "size" of .ci/full measures its archive.
package importer

import (
	"context"

	"github.com/vivarium-go/vivarium/mq"
)

// Send writes one record.
func Send(ctx context.Context, client *mq.Client, record *mq.Record) error {
	producer, err := client.NewProducer(mq.ProducerConfig{})
	if err != nil {
		return err
	}
	defer producer.Close()
	return producer.SendSync(ctx, record)
}
