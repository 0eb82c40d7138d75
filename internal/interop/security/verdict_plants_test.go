package security

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// Each of verdictsThatDiffer excuses its own case, and none excuses the faults beside it. It needs no broker.
func TestVerdictsPlantedFaults(t *testing.T) {
	type verdicts struct{ request, apache, ours string }
	plants := [][]verdicts{ // in the order of the rules: a rule's own case, then faults
		{
			{"3.9 ConsumerGroupHeartbeat  v0 as elsewhere", "", ":=30"},
			{"4.4 ConsumerGroupHeartbeat  v0 as elsewhere", ":=30", ""},
		},
		{
			{"3.9 DescribeGroups  v5 as only-GROUP.READ", "/yes:may0000000100001000", "/yes:may0000110100001000"},
			{"3.9 DescribeGroups  v5 as only-GROUP.READ", "/yes:may0000000100001000", "/yes:may0000000101001000"},
			{"4.4 DescribeGroups  v5 as only-GROUP.READ", "/yes:may0000000100001000", "/yes:may0000110100001000"},
		},
		{
			{"3.9 DeleteTopics  v6 as only-TOPIC.DELETE", "/yes", "/yes/yes-id"},
			{"3.9 DeleteTopics  v6 as elsewhere", "/no /no:=29", "/no/no-id"},
		},
		{
			{"3.9 OffsetFetch  v1 as elsewhere", "", "/yes /yes:=30"},
			{"3.9 OffsetFetch  v1 as elsewhere", "", "/yes"},
			{"3.9 OffsetFetch  v2 as elsewhere", "", "/yes /yes:=30"},
		},
		{
			{"4.4 AlterPartitionAssignments  v0 as elsewhere", "/yes /yes:=31 :=31", ":=31"},
			{"4.4 AlterPartitionAssignments  v0 as elsewhere", "/yes /yes:=31 :=31", "/yes"},
		},
		{
			{"4.4 DeleteTopics missing v5 as only-TOPIC.DESCRIBE", "", ":=29"},
			{"4.4 DeleteTopics  v5 as only-TOPIC.DESCRIBE", "/yes /yes:=29", "/yes"},
		},
		{
			{"4.4 AlterShareGroupOffsets  v0 as but-TOPIC.WRITE", "/yes", "/yes/yes-id"},
			{"4.4 AlterShareGroupOffsets  v0 as but-TOPIC.READ", "/yes /yes:=29", "/yes/yes-id"},
		},
	}
	require.Len(t, plants, len(verdictsThatDiffer), "each rule needs plants")
	for i, p := range plants {
		require.Equal(t, verdictsThatDiffer[i].why, whyVerdictsDiffer(p[0].request, p[0].apache, p[0].ours))
		require.NotEmpty(t, p[1:], p[0].request)
		for _, fault := range p[1:] {
			require.Empty(t, whyVerdictsDiffer(fault.request, fault.apache, fault.ours), "%+v", fault)
		}
	}
}
