package mq

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A retry after a lost response does not delete records written meanwhile.
func TestDeleteRecordsAnswerLost(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.topic("t", 1)
		f.with(func() { f.topics["t"][0].next = 5 })
		f.hook = func(_ int32, req kmsg.Request) (act fakeAction) {
			if _, ok := req.(*kmsg.DeleteRecordsRequest); ok && f.topics["t"][0].next == 5 {
				f.topics["t"][0].next = 9 // before it is looked at, and acknowledged
				act.lose = true
			}
			return act
		}
		earliest, err := f.connect().DeleteRecords(t.Context(), "t", map[int32]int64{0: -1})
		require.NoError(t, err)
		require.Equal(t, map[int32]int64{0: 5}, earliest)
		require.Equal(t, 2, f.requests("DeleteRecords"))
	})
}

// Nor does it delete from another topic that has taken the name.
func TestDeleteRecordsOfANewTopic(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.topic("t", 1)
		f.ids = map[string]byte{"t": 1}
		f.with(func() { f.topics["t"][0].next = 5 })
		f.hook = func(_ int32, req kmsg.Request) (act fakeAction) {
			if _, ok := req.(*kmsg.DeleteRecordsRequest); ok {
				f.ids["t"] = 2
				act.drop = true
			}
			return act
		}
		_, err := f.connect().DeleteRecords(t.Context(), "t", map[int32]int64{0: 5})
		require.ErrorIs(t, err, ErrUnknownOutcome)
		require.ErrorIs(t, err, ErrUnknownTopicID)
		require.Equal(t, 1, f.requests("DeleteRecords"))
	})
}

// Offsets committed after the response to a deletion was lost may belong to a new group.
func TestDeleteGroupsThatCommittedMeanwhile(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.committed[TopicPartition{"t", 0}] = 1
		f.hook = func(_ int32, req kmsg.Request) (act fakeAction) {
			switch req.(type) {
			case *kmsg.DeleteGroupsRequest:
				act.lose = true
			case *kmsg.OffsetFetchRequest:
				f.committed[TopicPartition{"t", 0}] = 2
			}
			return act
		}
		require.ErrorIs(t, f.connect().DeleteGroups(t.Context(), "g"), ErrUnknownOutcome)
		require.Equal(t, 1, f.requests("DeleteGroups"))
		require.Equal(t, int64(2), f.committed[TopicPartition{"t", 0}])
	})
}

// A leaderless partition is named in the error, and the offsets of the others are still returned.
func TestListOffsetsWithoutALeader(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		f.topic("t", 1, -1, 2, -1)
		f.with(func() { f.topics["t"][2].next = 7 })
		offsets, err := f.connect().ListOffsets(t.Context(), "t", OffsetLatest)
		require.ErrorIs(t, err, ErrLeaderNotAvailable)
		require.ErrorContains(t, err, "partition 1")
		require.ErrorContains(t, err, "partition 3")
		require.NotContains(t, err.Error(), "\n")
		require.Equal(t, int64(0), offsets[0].Offset)
		require.Equal(t, int64(7), offsets[2].Offset)
		require.Len(t, offsets, 2)
	})
}
