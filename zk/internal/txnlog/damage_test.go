package txnlog

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

func parseEpochs(t *testing.T, text string) (epochsText, error) {
	disk := vfs.NewMem()
	require.NoError(t, vfs.WriteFile(disk, "epochs", []byte(text)))
	return readEpochs(disk, "epochs")
}

// The files of all releases are read, and a released server reads today's.
func TestEpochsOfAllReleases(t *testing.T) {
	const released = "accepted=7\ncurrent=6\nvoter=true\nstart=25769803779\n"
	want := epochsText{zab.Epochs{Accepted: 7, Current: 6, VoterMark: true}, zab.MakeZxid(6, 3), 2}
	epochsOnly, withStart, withChecksum := want.forms()
	forms := []string{epochsOnly, withStart, withChecksum}
	require.Equal(t, released, withStart)
	require.True(t, strings.HasPrefix(withChecksum, released+"server=2\ncrc="), withChecksum)
	for i, want := range []epochsText{{Epochs: want.Epochs}, {want.Epochs, want.epochStart, 0}, want} {
		got, err := parseEpochs(t, forms[i])
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

// Every flipped bit of an epochs file is damage. So is every cut, unless it leaves the file of an older release.
func TestEpochsDamageIsNoticed(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 5 {
		e := epochsText{zab.Epochs{Accepted: rng.Uint32(), Current: rng.Uint32N(99), VoterMark: rng.IntN(2) == 0}, zab.Zxid(rng.Int64()), zab.ServerID(1 + rng.IntN(254))}
		epochsOnly, withStart, withChecksum := e.forms()
		for at := range len(withChecksum) {
			if cut := withChecksum[:at]; cut != epochsOnly && cut != withStart {
				_, err := parseEpochs(t, cut)
				require.True(t, IsDamage(err), "%q", cut)
			}
			for bit := range 8 {
				flipped := []byte(withChecksum)
				flipped[at] ^= 1 << bit
				_, err := parseEpochs(t, string(flipped))
				require.True(t, IsDamage(err), "%q", flipped)
			}
		}
	}
}

// FuzzSmallFiles checks that the epochs and the voters are either damage, or what a server writes.
func FuzzSmallFiles(f *testing.F) {
	epochsOnly, withStart, withChecksum := epochsText{zab.Epochs{Accepted: 2, Current: 1}, 5, 3}.forms()
	f.Add(epochsOnly)
	f.Add(withStart)
	f.Add(withChecksum)
	f.Add("1 2 3 \n")
	f.Add("1 ")
	f.Fuzz(func(t *testing.T, text string) {
		if e, err := parseEpochs(t, text); !IsDamage(err) {
			require.NoError(t, err)
			firstPart, _, _ := e.forms()
			require.True(t, strings.HasPrefix(text, firstPart))
		}
		disk := vfs.NewMem()
		require.NoError(t, vfs.WriteFile(disk, "voters", []byte(text)))
		if ids, _, err := readVoters(disk, "voters"); !IsDamage(err) {
			require.NoError(t, err)
			require.Equal(t, text, string(votersText(ids)))
		}
	})
}

// Only wrong or unreadable bytes are damage. A server must not set whole files aside because it may not open them, or
// because a newer release wrote them.
func TestWhatIsDamage(t *testing.T) {
	disk := vfs.NewMem()
	cfg := Config{FS: disk, Dir: "d", ID: 1, Logger: slog.New(slog.DiscardHandler)}
	s, _, err := Open(cfg)
	require.NoError(t, err)
	require.NoError(t, s.InstallSnapshot(0, zab.MakeZxid(1, 5), func(w io.Writer) error { _, err := fmt.Fprint(w, "tree"); return err }))
	require.NoError(t, s.Close())
	for _, c := range []struct {
		op            vfs.OpKind
		ofOp, ofBytes error
		damage        bool
	}{
		{op: vfs.OpRead, ofOp: syscall.EIO, damage: true},
		{op: vfs.OpOpen, ofOp: syscall.EACCES},
		{op: vfs.OpOpen, ofOp: syscall.EMFILE},
		{ofBytes: errors.New("checksum"), damage: true},
		{ofBytes: errors.ErrUnsupported},
	} {
		cfg.FS = vfs.Inject(disk, func(op vfs.Op) error {
			if op.Kind == c.op && strings.Contains(op.Name, snapshotPrefix) {
				return c.ofOp
			}
			return nil
		})
		cfg.Restore = func(_ zab.Zxid, r io.Reader) error { _, err := io.ReadAll(r); return errors.Join(err, c.ofBytes) }
		_, _, err := Open(cfg)
		require.Error(t, err)
		require.Equal(t, c.damage, IsDamage(err), err)
	}
}

// withHistory returns the configuration of a stopped server that has two snapshots and an entry.
func withHistory(t *testing.T) Config {
	drain := func(_ zab.Zxid, r io.Reader) error { _, err := io.ReadAll(r); return err }
	cfg := Config{FS: vfs.NewMem(), Dir: "d", ID: 1, Logger: slog.New(slog.DiscardHandler), Restore: drain, Check: drain}
	s, _, err := Open(cfg)
	require.NoError(t, err)
	require.NoError(t, s.SetEpochs(zab.Epochs{Accepted: 1, Current: 1, VoterMark: true}))
	for n := range uint32(2) {
		require.NoError(t, s.SaveSnapshot(zab.MakeZxid(1, n+1), func(w io.Writer) error { _, err := fmt.Fprint(w, "tree"); return err }))
	}
	require.NoError(t, s.Append([]zab.Entry{{Zxid: zab.MakeZxid(1, 3), Data: []byte("entry")}}))
	require.NoError(t, s.Close())
	return cfg
}

// Each opening of a file or directory by a start fails once for lack of descriptors. No damage is found, then or later.
func TestLackOfDescriptorsIsNoDamage(t *testing.T) {
	for at, seen := int64(1), int64(1); seen >= at-1; at++ {
		cfg := withHistory(t)
		var opened atomic.Int64
		short := cfg
		short.FS = vfs.Inject(cfg.FS, func(op vfs.Op) error {
			if (op.Kind == vfs.OpOpen || op.Kind == vfs.OpReadDir) && opened.Add(1) == at {
				return syscall.EMFILE
			}
			return nil
		})
		s, _, err := Open(short)
		require.False(t, IsDamage(err), "operation %d: %v", at, err)
		if err == nil {
			require.Empty(t, s.DamageAtOpen(), "operation %d", at)
			require.NoError(t, s.Close())
		}
		seen = opened.Load()
		s, rec, err := Open(cfg)
		require.NoError(t, err, "operation %d", at)
		require.Len(t, rec.Entries, 1, "operation %d", at)
		require.NoError(t, s.Close())
	}
}

// A server whose configuration has gained a directory for the log has lost nothing, and must not be repaired.
func TestNewLogDirIsNoDamage(t *testing.T) {
	cfg := withHistory(t)
	cfg.LogDir = "logs"
	_, _, err := Open(cfg)
	require.ErrorContains(t, err, "there is one in")
	require.False(t, IsDamage(err))
}

// The same holds if that directory is changed or dropped. The log opens again under the former configuration.
func TestLostLogDirIsNoDamage(t *testing.T) {
	cfg := Config{FS: vfs.NewMem(), Dir: "d", LogDir: "logs", ID: 1, Logger: slog.New(slog.DiscardHandler)}
	s, _, err := Open(cfg)
	require.NoError(t, err)
	require.NoError(t, s.Append([]zab.Entry{{Zxid: zab.MakeZxid(1, 1), Data: []byte("entry")}}))
	require.NoError(t, s.Close())
	for _, dir := range []string{"other", ""} {
		wrong := cfg
		wrong.LogDir = dir
		_, _, err = Open(wrong)
		require.ErrorContains(t, err, "dataLogDir")
		require.False(t, IsDamage(err))
	}
	s, rec, err := Open(cfg)
	require.NoError(t, err)
	require.Len(t, rec.Entries, 1)
	require.NoError(t, s.Close())
}

// The scrub builds a tree of an old snapshot once, and from then on compares checksums.
func TestScrubChecksAnOldSnapshotOnce(t *testing.T) {
	cfg, checks := withHistory(t), 0
	cfg.Check = func(z zab.Zxid, r io.Reader) error { checks++; return cfg.Restore(z, r) }
	s, _, err := Open(cfg)
	require.NoError(t, err)
	defer s.Close()
	atOnce := func(int) error { return nil }
	require.Empty(t, s.Scrub(atOnce))
	require.Empty(t, s.Scrub(atOnce))
	require.NoError(t, vfs.WriteFile(cfg.FS, s.snapshotPath(zab.MakeZxid(1, 1)), []byte("rotten")))
	require.Len(t, s.Scrub(atOnce), 1)
	require.Equal(t, 1, checks)
}
