package report

import (
	"cmp"
	"os"
	"path/filepath"
	"runtime"

	"github.com/vivarium-go/vivarium/internal/storage/reserve"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
)

// settings are the values that the four-letter command "conf" and the AdminServer's "configuration" report.
type settings struct {
	clientPort, securePort   int // -1: none
	dataDir, logDir          string
	dataBytes, logBytes      int64
	tickMillis, minMS, maxMS int64
	cnxnsMax                 int
	initLimit, syncLimit     int
	electionPort, quorumPort int
	peerType                 int // 0: participant; 1: observer
	members                  string
}

func (s *State) settings() settings {
	c := s.cfg
	out := settings{
		clientPort: -1, securePort: -1, dataDir: c.DataDir, logDir: cmp.Or(c.DataLogDir, c.DataDir),
		tickMillis: c.TickTime.Milliseconds(), minMS: c.MinSessionTimeout.Milliseconds(), maxMS: c.MaxSessionTimeout.Milliseconds(),
		cnxnsMax: max(c.ClientCnxnsMax, 0), initLimit: c.InitLimit, syncLimit: c.SyncLimit,
	}
	for i, a := range s.Addrs {
		port := membership.PortOf(a.String())
		if c.Clients[i].TLS != nil {
			out.securePort = port
		} else {
			out.clientPort = port
		}
	}
	out.dataBytes, out.logBytes = s.dirBytes()
	active := s.Membership
	members, version := active.Servers, active.Version
	for _, m := range members {
		if m.ID == c.ID {
			out.quorumPort = membership.PortOf(m.Peer)
			out.electionPort = membership.PortOf(cmp.Or(m.Election, m.Peer))
			if m.Observer {
				out.peerType = 1
			}
		}
	}
	out.members = membership.FormatMembers(members, version)
	return out
}

// environment returns the values that the four-letter command "envi" reports.
func environment() [][2]string {
	host, err := os.Hostname()
	if err != nil {
		host = "<NA>"
	}
	return [][2]string{
		{"zookeeper.version", version}, {"host.name", host}, {"java.version", runtime.Version()}, {"os.name", runtime.GOOS}, {"os.arch", runtime.GOARCH},
	}
}

// dirBytes returns the size of the data directory without the log, and the size of the log.
func (s *State) dirBytes() (data, log int64) {
	logDir := filepath.Join(s.cfg.DataDir, "log")
	if s.cfg.DataLogDir != "" {
		logDir = s.cfg.DataLogDir
	}
	return s.sizeOf(s.cfg.DataDir), s.sizeOf(logDir)
}

// sizeOf adds up the files of a directory; 0 if it cannot be read.
func (s *State) sizeOf(dir string) (n int64) {
	names, err := s.cfg.FS.ReadDir(dir)
	if err != nil {
		return 0
	}
	for _, name := range names {
		if name == reserve.FileName { // it has no data, and only holds space for a full disk
			continue
		}
		f, err := s.cfg.FS.OpenFile(filepath.Join(dir, name), os.O_RDONLY, 0)
		if err != nil {
			continue
		}
		if size, err := f.Size(); err == nil {
			n += size
		}
		_ = f.Close()
	}
	return n
}
