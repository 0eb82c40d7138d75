package kafkadiff

import "github.com/twmb/franz-go/pkg/kmsg"

// kafkaJudgedElsewhere lists the APIs that TestKafkaDiff does not send, each with the test of this module that compares it with Apache Kafka.
var kafkaJudgedElsewhere = map[kmsg.Key]string{
	kmsg.ShareGroupHeartbeat:       "TestShareDiff",
	kmsg.ShareGroupDescribe:        "TestShareDiff",
	kmsg.ShareFetch:                "TestShareDiff",
	kmsg.ShareAcknowledge:          "TestShareDiff",
	kmsg.DescribeShareGroupOffsets: "TestShareDiff",
	kmsg.AlterShareGroupOffsets:    "TestShareDiff",
	kmsg.DeleteShareGroupOffsets:   "TestShareDiff",

	kmsg.AlterPartitionAssignments:  "TestReassignAsApache",
	kmsg.ListPartitionReassignments: "TestReassignAsApache",
	kmsg.AlterReplicaLogDirs:        "TestLogDirsAsApache",
	kmsg.DescribeLogDirs:            "TestReassignAsApache",

	kmsg.ListConfigResources: "TestKafkaCommands",

	kmsg.SASLHandshake:                "TestKafkaSecuredAsApache",
	kmsg.SASLAuthenticate:             "TestKafkaSecuredAsApache",
	kmsg.DescribeACLs:                 "TestKafkaSecuredAsApache",
	kmsg.CreateACLs:                   "TestKafkaSecuredAsApache",
	kmsg.DeleteACLs:                   "TestKafkaSecuredAsApache",
	kmsg.DescribeClientQuotas:         "TestKafkaSecuredAsApache",
	kmsg.AlterClientQuotas:            "TestKafkaSecuredAsApache",
	kmsg.DescribeUserSCRAMCredentials: "TestKafkaSecuredAsApache",
	kmsg.AlterUserSCRAMCredentials:    "TestKafkaSecuredAsApache",
}
