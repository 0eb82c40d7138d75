package interop

import "github.com/twmb/franz-go/pkg/kmsg"

// kafkaJudgedElsewhere lists the APIs that TestKafkaDiff does not send, each with the test of this package that compares it with Apache Kafka.
var kafkaJudgedElsewhere = map[kmsg.Key]string{}
