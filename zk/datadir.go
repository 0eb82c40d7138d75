package zk

import (
	"io"

	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk/internal/server"
)

// Imported says what a data directory was made of.
type Imported struct {
	Zxid     int64 // of the last transaction
	Znodes   int   // the special ones included
	Sessions int
}

// Import makes cfg.DataDir, which must be empty or not be there, the data directory of server cfg.ID with the state
// that a server of Apache ZooKeeper, of release 3.4 to 3.9, has left in its dataDir and, if that is another, its
// dataLogDir, in whatever order: its own or their version-2, plain directories of the operating system. That server
// must not be running, and nothing there is changed. Without dataLogDir there must be logs in dataDir: else they are
// elsewhere, and what is newer than the last snapshot would be lost. Who has a snapshot and nothing else says dataDir
// twice. Who has logs alone needs the first one, too.
//
// Do so for every server of the new ensemble before any of them starts, from one directory: that of the server with the
// newest zxid. Or do so for one of them, and start the others with nothing: they take it over. What lies in
// /zookeeper/config is left behind, since it names the old servers. Ephemeral znodes go when their sessions expire,
// which no client can take over. What root makes so belongs to the owner of the directory that it is in; likewise with
// Restore and Recover.
func Import(cfg Config, dataDir, dataLogDir string) (Imported, error) {
	got, err := server.Import(cfg.internal(), dataDir, dataLogDir)
	return Imported(got), err
}

// Restore makes cfg.DataDir, which must be empty or not be there, the data directory of server cfg.ID with the state
// that Server.WriteSnapshot wrote. Do so for every server of a new ensemble before any of them starts, with the same
// bytes: each will vote as one that knows all there is. Or do so for one of them, and start the others with nothing:
// they take it over. Sessions are kept, and expire unless their clients come back.
//
// What comes out is another ensemble than the one that the snapshot is of: servers of the
// two do not take each other's data.
//
// Restore also takes a backup, of Server.WriteBackup or of a whole cluster. That has no sessions, and the new zxids
// begin 10,000 epochs above its last one, and so above those that the original has given out since.
func Restore(cfg Config, r io.Reader) (Imported, error) {
	got, err := server.Restore(cfg.internal(), r)
	return Imported(got), err
}

// Recover makes what server cfg.ID holds in cfg.DataDir the whole truth: the other servers of its ensemble, or a
// majority of them, have lost their disks for good. What only they had is lost. The server must not be running. Start
// it, and the others with nothing: they take over what it has. What they might still hold is from now on another
// ensemble's; so Recover is also for a copy of a data directory that is to serve another purpose.
func Recover(cfg Config) (Imported, error) {
	got, err := server.Recover(cfg.internal())
	return Imported(got), err
}

// Exported says what Export has written.
type Exported struct {
	Zxid     int64 // of the last transaction
	Znodes   int   // the special ones included
	Sessions int

	// Options are those of the JVM that Apache ZooKeeper needs for these znodes: -Dzookeeper.extendedTypesEnabled=true
	// where some have a time to live, which it takes for ephemerals of a lost session else, and removes;
	// -Djute.maxbuffer=N where one has more data than its servers take by default.
	Options []string
}

// Export is the way back from Import: it makes dir, which must be empty but for a myid or not be there, the dataDir of
// a server of Apache ZooKeeper 3.8 or 3.9, with the state that server cfg.ID has left in cfg.DataDir. That server must
// not be running, and nothing there is changed. Dir is a directory of the operating system, for the caller's eyes only:
// the user that Apache ZooKeeper runs as must own it.
//
// Give every server of the new ensemble a copy before any of them starts; all must come from one directory, that of the
// server with the highest zxid. Its last transactions may be such as no majority had acknowledged when it stopped: they
// are included, since a client may have been told that they took place, as they are when that server is elected.
//
// Versions, times and zxids, access control lists, the numbers of sequential znodes, containers,
// times to live and quotas are kept. The data of /zookeeper/config is not, since it names the
// old servers. Ephemeral znodes go when their sessions expire, which no client can take over.
func Export(cfg Config, dir string) (Exported, error) {
	done, err := server.Export(cfg.internal(), dir)
	return Exported(done), err
}

// ExportSnapshot is Export of what Server.WriteSnapshot wrote, for a server that goes on.
func ExportSnapshot(r io.Reader, dir string) (Exported, error) {
	done, err := server.ExportSnapshot(r, dir)
	return Exported(done), err
}

// CheckDataDir reads a stopped server's log and every snapshot with their checksums, and checks that they are a history
// without a hole. It changes nothing. The directories are on the operating system's disk; dataLogDir is empty unless
// the server has one.
//
// It calls checked for the log and for each file that it has read: with lines for people, which may be none, and with
// the damage or the reason why it could not be read. Files that it does not name are not checked.
func CheckDataDir(dataDir, dataLogDir string, checked func(path, summary string, err error)) {
	server.CheckDataDir(dataDir, dataLogDir, checked)
}

// DataDirRepair says what RepairDataDir has found. Its texts are for people.
type DataDirRepair struct {
	Damage []string // one line for each finding; none if the directory is whole
	Zxid   int64    // of the last transaction that is kept
	Lost   []string // the transactions that are not kept, or not for certain
	Advice string   // what to do next; may be empty
	Voters int      // how many servers vote in its ensemble; 0 if the files do not tell
}

// RepairDataDir lists the damage in a stopped server's directories, which are on the operating system's disk;
// dataLogDir is empty unless the server has one. It is for a lone server, or for an ensemble without a whole majority:
// other servers repair themselves. The error says that it could not read or write, not that there is damage.
//
// With apply it renames all files of a damaged directory to aside-TIME.NAME, and writes a snapshot of what is left:
// the newest whole snapshot, with every whole transaction after it applied. A transaction that depended on a lost one
// then fails, and Lost names it. A lone server starts from the result. A member of an ensemble copies its leader's
// znodes instead, unless [Recover] has made the result the whole truth.
func RepairDataDir(dataDir, dataLogDir string, apply bool) (DataDirRepair, error) {
	found, err := server.RepairDataDir(vfs.OS, dataDir, dataLogDir, apply)
	return DataDirRepair(found), err
}

// ReadDataDir calls visit with each znode of a stopped server, parents first. The data is valid during the call. It
// changes nothing. The directories are on the operating system's disk; dataLogDir is empty unless the server has one.
// A server that was stopped before the others lacks their last writes. In a damaged directory it visits what
// RepairDataDir would keep, and returns the damage as its error.
func ReadDataDir(dataDir, dataLogDir string, visit func(path string, data []byte)) error {
	return server.ReadDataDir(dataDir, dataLogDir, visit)
}
