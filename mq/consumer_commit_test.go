package mq

import (
	"context"
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

var keptPartition = TopicPartition{"kept", 0}

// commitFault is how the coordinator treats a commit, and the error that follows.
type commitFault struct {
	action fakeAction
	want   error
}

// refuseOther refuses the offset of the topic "other" alone.
func refuseOther(code Error) commitFault {
	return commitFault{want: code, action: fakeAction{edit: func(resp kmsg.Response) {
		for _, topic := range resp.(*kmsg.OffsetCommitResponse).Topics {
			if topic.Topic == "other" {
				topic.Partitions[0].ErrorCode = code.Code()
			}
		}
	}}}
}

// failCommit returns a consumer that has read three records of "kept", and whose Commit has then met the fault. start
// has the group's first offsets. For the other partitions, no start offset was committed before the fault.
func failCommit(t *testing.T, start map[TopicPartition]int64, fault commitFault) (*fakeCluster, *Consumer) {
	f := newFakeCluster(t, 1)
	f.topic("other", 1)
	f.topic("kept", 1)
	f.fill("kept", 0, 3)
	maps.Copy(f.committed, start)
	onCommit := fakeAction{code: ErrRebalanceInProgress}
	f.hook = func(_ int32, req kmsg.Request) fakeAction {
		if _, commits := req.(*kmsg.OffsetCommitRequest); commits {
			return onCommit
		}
		return fakeAction{}
	}
	c, err := f.connect().NewConsumer(ConsumerConfig{Group: "g", Topics: []string{"other", "kept"}})
	require.NoError(t, err)
	take(t, c, 3)
	synctest.Wait()

	f.with(func() { onCommit = fault.action })
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	require.ErrorIs(t, c.Commit(ctx), fault.want)
	synctest.Wait()
	f.with(func() { onCommit = fakeAction{} })
	return f, c
}

func (f *fakeCluster) storedOffsets() (offsets map[TopicPartition]int64) {
	f.with(func() { offsets = maps.Clone(f.committed) })
	return offsets
}

// Close commits the start offsets that still wait, but not over an offset that the coordinator has accepted.
func TestStartOffsetsAfterAFailedCommit(t *testing.T) {
	for name, tc := range map[string]struct {
		fault commitFault
		want  int64
	}{
		"another topic is gone":      {refuseOther(ErrUnknownTopicOrPartition), 3},
		"another topic is forbidden": {refuseOther(ErrTopicAuthorizationFailed), 3},
		"the request is lost":        {commitFault{fakeAction{drop: true}, ErrUnknownOutcome}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				f, c := failCommit(t, nil, tc.fault)
				other := TopicPartition{"other", 0}
				f.with(func() { delete(f.committed, other) }) // refuseOther changes only the response
				require.NoError(t, c.Close())
				require.Equal(t, map[TopicPartition]int64{keptPartition: tc.want, other: 0}, f.storedOffsets())
			})
		})
	}
}

func TestSeekBackIsCommittedAfterAFailedCommit(t *testing.T) {
	for name, fault := range map[string]commitFault{
		"another topic is gone": refuseOther(ErrUnknownTopicOrPartition),
		"the response is lost":  {fakeAction{lose: true}, ErrUnknownOutcome},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				f, c := failCommit(t, map[TopicPartition]int64{keptPartition: 0}, fault)
				defer c.Close()
				require.EqualValues(t, 3, f.storedOffsets()[keptPartition])
				require.NoError(t, c.Seek(keptPartition, 0))
				require.NoError(t, c.Commit(t.Context()))
				require.Zero(t, f.storedOffsets()[keptPartition])

				f.with(func() { clear(f.committed) })
				require.NoError(t, c.Commit(t.Context()))
				require.Empty(t, f.storedOffsets(), "a confirmed offset is not sent again")
			})
		})
	}
}
