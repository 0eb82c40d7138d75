package zk

import (
	"io"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/datadir"
)

// Imported describes the state in a new data directory.
type Imported struct {
	Zxid     int64 // of the last transaction
	Znodes   int   // including the system znodes
	Sessions int
}

// Import creates the data directory of server cfg.ID from the files of a stopped Apache ZooKeeper server, of release
// 3.4 to 3.9. cfg.DataDir must be empty or missing. The source files are not changed.
//
// dataDir and dataLogDir are directories of the operating system, in either order, with or without the final
// version-2. If dataLogDir is empty, dataDir must contain logs, since the writes after the last snapshot would
// otherwise be lost. To import a snapshot without logs, pass dataDir twice. Logs without a snapshot must include the
// first log.
//
// Use the files of the server with the highest zxid. Import them for every new server before any starts, or import
// them for one and start the others empty, so that they copy its data.
//
// The data of /zookeeper/config is dropped, since it names the old servers. Clients cannot resume their sessions,
// and ephemeral znodes are deleted when those expire. When root calls Import, Restore or Recover, the new files
// belong to the owner of the enclosing directory.
func Import(cfg Config, dataDir, dataLogDir string) (Imported, error) {
	got, err := datadir.Import(cfg.internal(), dataDir, dataLogDir)
	return Imported(got), escape.PathIn(err, cfg.DataDir, cfg.DataLogDir, dataDir, dataLogDir)
}

// Restore creates the data directory of server cfg.ID from the output of Server.WriteSnapshot. cfg.DataDir must be
// empty or missing. Sessions are kept, and expire unless their clients return.
//
// Restore the same bytes for every new server before any starts, because each votes as if it had all of the ensemble's
// data. Or restore one server and start the others empty, so that they copy its data. The result is a new ensemble: its
// servers and those of the original refuse each other.
//
// Restore also reads a backup, from Server.WriteBackup or of a whole cluster. A backup has no sessions.
//
// The new zxids skip a number of epochs that grows with the age of the snapshot or backup, and 10,000 more for a
// backup. So fencing tokens exceed those that the original, or an earlier restore of the same bytes, has issued.
func Restore(cfg Config, r io.Reader) (Imported, error) {
	got, err := datadir.Restore(cfg.internal(), r)
	return Imported(got), escape.PathIn(err, cfg.DataDir, cfg.DataLogDir)
}

// Recover starts a new ensemble from the data of server cfg.ID in cfg.DataDir, after a majority of the servers have
// lost their disks for good. Writes that only those servers had are lost. The server must be stopped. Afterwards
// start it, and start the others empty, so that they copy its data.
//
// The new ensemble refuses servers with the old data. So Recover also separates a copied data directory from its
// original.
func Recover(cfg Config) (Imported, error) {
	got, err := datadir.Recover(cfg.internal())
	return Imported(got), escape.PathIn(err, cfg.DataDir, cfg.DataLogDir)
}

// Exported says what Export has written.
type Exported struct {
	Zxid     int64 // of the last transaction
	Znodes   int   // including the system znodes
	Sessions int

	// Options are the JVM options that Apache ZooKeeper needs for these znodes. Without
	// -Dzookeeper.extendedTypesEnabled=true it deletes TTL znodes as ephemerals of a lost session. It needs
	// -Djute.maxbuffer=N if a znode exceeds its default limit.
	Options []string
}

// Export is the inverse of Import. It writes the state of the stopped server cfg.ID to dir, as a dataDir of Apache
// ZooKeeper 3.8 or 3.9. cfg.DataDir is not changed. dir is a directory of the operating system, and must be missing
// or contain at most the file myid. Only its owner can read the result, so the user that runs Apache ZooKeeper must
// own it.
//
// Export the server with the highest zxid, and give every new server a copy before any starts. Like an election, the
// export keeps the last transactions even if they are not known to be committed, since a client may have seen them
// succeed.
//
// Versions, times, zxids, ACLs, sequence numbers, containers, times to live and quotas are kept. The data of
// /zookeeper/config is dropped, since it names the old servers. Clients cannot resume their sessions, and ephemeral
// znodes are deleted when those expire.
func Export(cfg Config, dir string) (Exported, error) {
	done, err := datadir.Export(cfg.internal(), dir)
	return Exported(done), escape.PathIn(err, cfg.DataDir, cfg.DataLogDir, dir)
}

// ExportSnapshot is like Export, but reads the output of Server.WriteSnapshot, so the server can keep running.
func ExportSnapshot(r io.Reader, dir string) (Exported, error) {
	done, err := datadir.ExportSnapshot(r, dir)
	return Exported(done), escape.PathIn(err, dir)
}

// CheckDataDir verifies the checksums of a stopped server's log and of every snapshot, and checks that no transaction
// is missing between them. It changes nothing. The directories are on the operating system's disk; dataLogDir is empty
// unless the server has one.
//
// It calls checked for the log and for each file that it has read. It passes human-readable lines, which may be none,
// and an error if the file is damaged or could not be read. Files for which checked is not called were not verified.
func CheckDataDir(dataDir, dataLogDir string, checked func(path, summary string, err error)) {
	datadir.CheckDataDir(dataDir, dataLogDir, checked)
}

// DataDirRepair describes what RepairDataDir has found. Its texts are meant for people, not for parsing.
type DataDirRepair struct {
	Damage []string // one line for each finding; none if the directory is intact
	Zxid   int64    // of the last transaction that is kept
	Lost   []string // the transactions that are lost, or may be
	Advice string   // what to do next; may be empty
	Voters int      // how many servers vote in its ensemble; 0 if the files do not tell
}

// RepairDataDir lists the damage in a stopped server's directories, which are on the operating system's disk;
// dataLogDir is empty unless the server has one. Use it for a standalone server, or for an ensemble in which no
// majority is intact. Other servers repair themselves. An error means that RepairDataDir could not read or write, not
// that it found damage.
//
// With apply it renames all files of a damaged directory to aside-TIME.NAME, and writes a snapshot of what is left: the
// newest intact snapshot, with every intact transaction after it applied. A transaction that depended on a lost one
// then fails, and Lost names it. A standalone server starts from the result. A member of an ensemble copies its
// leader's znodes instead, unless [Recover] has started a new ensemble from the result.
func RepairDataDir(dataDir, dataLogDir string, apply bool) (DataDirRepair, error) {
	found, err := datadir.RepairDataDir(vfs.OS, dataDir, dataLogDir, apply)
	return DataDirRepair(found), err
}

// ReadDataDir calls visit with each znode of a stopped server, parents first. The data is valid during the call. It
// changes nothing. The directories are on the operating system's disk; dataLogDir is empty unless the server has one.
// A server that was stopped before the others lacks their last writes. In a damaged directory it visits what
// RepairDataDir would keep, and returns the damage as its error.
func ReadDataDir(dataDir, dataLogDir string, visit func(path string, data []byte)) error {
	return escape.PathIn(datadir.ReadDataDir(dataDir, dataLogDir, visit), dataDir, dataLogDir)
}
