//go:build integration

package grouphost

import (
	"math"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

func TestMarksOfAnEpochThatTheTopicHasNotReachedAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, c := startHost(t, brokercfg.Config{})
		c.AddTopic("dead", 1, 1)
		marks := map[int32]queueadmin.Position{0: {Offset: 5, Epoch: wire.EpochOf(7)}}
		q := &queueadmin.Queue{Name: "jobs", DeadLetters: "dead", Redriven: marks}
		_, refusal := g.commitRedriven(t.Context(), q)
		require.NotNil(t, refusal)
		require.Equal(t, kerr.UnstableOffsetCommit, refusal.Code)
		stored, _ := g.redriven(q)
		require.Empty(t, stored)

		c.Set(zklayout.StatePath("dead", 0), zklayout.EncodeState(zklayout.PartitionState{Leader: 1, LeaderEpoch: 7, ISR: []int32{1}}))
		_, refusal = g.commitRedriven(t.Context(), q)
		require.Nil(t, refusal)
		stored, _ = g.redriven(q)
		require.Equal(t, marks, stored)
	})
}

func TestBitmapsAwaitTheLastOldBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, c := startHost(t, brokercfg.Config{})
		c.AddTopic("dead", 1, 1, 2)
		register := func(broker int32, runs release.Number) {
			c.Set(zklayout.IncarnationPath(broker), zklayout.EncodeIncarnation(zklayout.Incarnation{Release: runs}))
		}
		var set share.Redriven
		for offset := int64(1); offset < 100_000; offset += 2 {
			set.Add(offset, offset+1)
		}
		_, metadata := set.Encode()
		q := &queueadmin.Queue{Name: "jobs", DeadLetters: "dead", Redriven: map[int32]queueadmin.Position{0: {Metadata: metadata}}}

		register(1, release.Current)
		register(2, release.LetterBitmaps-1) // it is down, and has a replica
		bytesMax, refusal := g.commitRedriven(t.Context(), q)
		require.Equal(t, share.RedrivenRangesBytesMax, bytesMax)
		require.Equal(t, kerr.OffsetMetadataTooLarge, refusal.Code)
		require.Less(t, g.MetadataBytesMax("jobs"+share.RedriveSuffix), len(metadata))

		register(2, release.Current)
		bytesMax, refusal = g.commitRedriven(t.Context(), q)
		require.Nil(t, refusal)
		require.Equal(t, share.RedrivenBytesMax, bytesMax)
		stored, _ := g.redriven(q)
		require.Equal(t, q.Redriven, stored)
	})
}

func TestMergeOfMarksFollowsTheirEpochs(t *testing.T) {
	const unknown = -1
	below := func(offset int64, epoch int32) queueadmin.Position {
		return queueadmin.Position{Offset: offset, Epoch: wire.EpochOf(epoch)}
	}
	withRanges := func(p queueadmin.Position, metadata string) queueadmin.Position {
		p.Metadata = metadata
		return p
	}
	everySecond := func(end int64, epoch int32) queueadmin.Position {
		var set share.Redriven
		set.Add(0, 5)
		for offset := int64(6); offset < end; offset += 2 {
			set.Add(offset, offset+1)
		}
		offset, metadata := set.Encode()
		return withRanges(below(offset, epoch), metadata)
	}
	cuttingLate := below(5, 2)
	cuttingLate.Cut = queueadmin.Cut{Epoch: wire.EpochOf(0), End: 70_000}
	cutting := below(5, 2)
	cutting.Cut = queueadmin.Cut{Epoch: wire.EpochOf(0), End: 10}

	for name, c := range map[string]struct {
		stored, added, want queueadmin.Position
		code                kerr.Code
	}{
		"first marks":            {added: below(5, 0), want: below(5, 0)},
		"cut":                    {stored: below(100, 0), added: cutting, want: below(10, 2)},
		"cut inside a range":     {stored: withRanges(below(6, 0), "v1.2.4.1.1"), added: cutting, want: withRanges(below(6, 2), "v1.2.2")},
		"cut before a range":     {stored: withRanges(below(6, 0), "v1.4.4"), added: cutting, want: below(6, 2)},
		"cut inside a bitmap":    {stored: everySecond(200_000, 0), added: cuttingLate, want: everySecond(70_000, 2)},
		"cut before the bitmaps": {stored: everySecond(200_000, 0), added: cutting, want: everySecond(10, 2)},
		"already cut":            {stored: below(30, 2), added: cutting, want: below(30, 2)},
		"epoch in between":       {stored: below(30, 1), added: cutting, code: kerr.FencedStateEpoch},
		"older marks":            {stored: below(30, 3), added: cutting, code: kerr.FencedStateEpoch},
		"marks without an epoch": {stored: below(30, 3), added: below(5, unknown), code: kerr.FencedStateEpoch},
		"unknown marks, seen":    {stored: below(5, unknown), added: cutting, want: below(5, 2)},
		"unknown marks, unseen":  {stored: below(30, unknown), added: cutting, want: below(30, unknown)},
		"negative end":           {added: queueadmin.Position{Cut: queueadmin.Cut{End: -1}}, code: kerr.InvalidRequest},
		"epoch beyond its range": {added: queueadmin.Position{Epoch: math.MaxUint32}, code: kerr.InvalidRequest},
	} {
		union, refusal := mergeRedriven(0, c.stored, c.added)
		if c.code != kerr.None {
			require.NotNil(t, refusal, name)
			require.Equal(t, c.code, refusal.Code, name)
			continue
		}
		require.Nil(t, refusal, name)
		require.Equal(t, c.want, union, name)
	}
}
