package txnlog

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/internal/storage/reserve"
	"github.com/vivarium-go/vivarium/internal/storage/sweep"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// Besides its files with fixed names, a server makes these. ZXID is 16 hexadecimal digits, and STAMP is a time such as
// 20240131T120000Z, which names one set of damaged files.
//
//	snapshot.ZXID     a snapshot
//	base.ZXID         a base marker, which says after which zxid the log begins
//	damaged-STAMP     a marker: damaged files are being set aside
//	repairing-STAMP   a marker: they are set aside, and the new copy is not verified yet
//	aside-STAMP.NAME  the damaged file NAME; moveAside appends "+" while that name is taken
//
// A file that is still being written has a temporary suffix, which sweep.WithoutTemp removes.
//
// People keep copies beside a server's files, under names such as snapshot.0000000100000005.bak. So the server reads,
// moves and deletes a file only if it could have chosen the whole name itself.

// IsOwnName reports whether a server may keep a file or a directory of this name in its directories.
func IsOwnName(name string) bool {
	name = sweep.WithoutTemp(name)
	fixed := []string{
		myidFile, lockFile, initializeFile, epochsFile, clearFile, votersFile, elsewhereFile, salvagedFile,
		logDir, logDir + newLogSuffix, tailDir, reserve.FileName,
	}
	stamped := stampOf(name, asidePrefix) != "" || stampOf(name, damagedPrefix) != "" || stampOf(name, repairingPrefix) != ""
	return slices.Contains(fixed, name) || isSnapshotOrBase(name) || stamped
}

// zxidOf returns the zxid in a name that zxidPath has made with the prefix.
func zxidOf(name, prefix string) (_ zab.Zxid, ok bool) {
	digits, hasPrefix := strings.CutPrefix(name, prefix)
	if !hasPrefix || len(digits) != 16 || digits != strings.ToLower(digits) {
		return 0, false
	}
	z, err := strconv.ParseUint(digits, 16, 63)
	return zab.Zxid(z), err == nil
}

// isSnapshotOrBase reports whether a name is that of a snapshot or a base marker, which may be unfinished.
func isSnapshotOrBase(name string) bool {
	name = sweep.WithoutTemp(name)
	_, isSnapshot := zxidOf(name, snapshotPrefix)
	_, isBase := zxidOf(name, basePrefix)
	return isSnapshot || isBase
}

// stampOf returns the stamp behind the prefix in the name of a marker, or of a file that moveAside has renamed. For
// other names it returns "".
func stampOf(name, prefix string) string {
	stamp, ok := strings.CutPrefix(name, prefix)
	if !ok {
		return ""
	}
	if prefix == asidePrefix {
		var former string
		stamp, former, _ = strings.Cut(stamp, ".")
		if !IsOwnName(strings.TrimRight(former, "+")) {
			return ""
		}
	}
	if _, err := time.Parse(stampLayout, stamp); err != nil {
		return ""
	}
	return stamp
}

// tailNames matches the files in tailDir, in which SaveTail keeps the end of a history before that is truncated. Their
// names are STAMP.AFTER-LAST.KIND, where AFTER and LAST are zxids.
var tailNames = lazy.Regexp{Expr: `^\w+\.[0-9a-f]+-[0-9a-f]+\.(entries|snapshot|uncommitted)(\.tmp)?$`}
