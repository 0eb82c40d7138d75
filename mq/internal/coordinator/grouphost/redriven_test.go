//go:build integration

package grouphost

import (
	"math"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/mq/internal/config/brokercfg"
	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/kerr"
	"github.com/vivarium-go/vivarium/mq/internal/protocol/wire"
)

func TestMarksOfAnEpochThatTheTopicHasNotReachedAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, c := startHost(t, brokercfg.Config{})
		c.AddTopic("dead", 1, 1)
		marks := map[int32]queueadmin.Position{0: {Offset: 5, Epoch: wire.EpochOf(7)}}
		q := &queueadmin.Queue{Name: "jobs", DeadLetters: "dead", Redriven: marks}
		refusal := g.commitRedriven(t.Context(), q)
		require.NotNil(t, refusal)
		require.Equal(t, kerr.UnstableOffsetCommit, refusal.Code)
		stored, _ := g.redriven(q)
		require.Empty(t, stored)

		c.Set(zklayout.StatePath("dead", 0), zklayout.EncodeState(zklayout.PartitionState{Leader: 1, LeaderEpoch: 7, ISR: []int32{1}}))
		require.Nil(t, g.commitRedriven(t.Context(), q))
		stored, _ = g.redriven(q)
		require.Equal(t, marks, stored)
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
