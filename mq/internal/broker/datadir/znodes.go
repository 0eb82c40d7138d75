package datadir

import (
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/mq/internal/cluster/zklayout"
	"github.com/vivarium-go/vivarium/wal/vfs"
	"github.com/vivarium-go/vivarium/zk"
)

// ApplicationRoot is the chroot of mq.Client.ConnectZookeeper. Programs have their znodes there, so it cannot change.
const ApplicationRoot = "/application"

// RefuseHiddenZnodes returns an error if dir has never had a broker, and has a program's znodes outside
// ApplicationRoot. The program would not see them, and zk.Open would refuse the directory once it has a broker.
//
// disk may be nil. Only the operating system's disk is examined, since zk.Open uses no other.
func RefuseHiddenZnodes(disk vfs.FS, dir string) error {
	if dir == "" || (disk != nil && disk != vfs.OS) {
		return nil
	}
	names, _ := storedNames(vfs.OS, dir)
	size := clusterdir.SizeOf(names)
	if size.Brokers > 0 {
		return nil
	}

	var found znodeScan
	serverRoot, _ := clusterdir.Roots(vfs.OS, dir)
	for id := range int32(size.Servers) { // any one of several servers may lack the last writes
		// The start reports damage. A node's directory lacks the servers with lower ids.
		_ = zk.ReadDataDir(filepath.Join(serverRoot, ServerName(id+1)), "", found.visit)
	}
	if found.hidden == "" || found.hadBrokers {
		return nil
	}
	return fmt.Errorf("%s has a program's znodes, such as %s, which ConnectZookeeper would not show: its root is %s; "+
		"keep zk.Open for this directory and give the brokers another one, or first move the znodes below %[3]s",
		dir, escape.Brief(found.hidden), ApplicationRoot)
}

// znodeScan is what RefuseHiddenZnodes has seen.
type znodeScan struct {
	hidden     string // the first znode outside ApplicationRoot
	hadBrokers bool   // under any chroot, as in a node whose broker's directory is lost
}

func (s *znodeScan) visit(path string, data []byte) {
	s.hadBrokers = s.hadBrokers || strings.HasSuffix(path, zklayout.BrokerIDsPath)

	top, _, _ := strings.Cut(path[1:], "/")
	isHidden := path != "/" && top != "zookeeper" && "/"+top != ApplicationRoot
	if isHidden && s.hidden == "" && !isOfStartingNode(path, data) {
		s.hidden = path
	}
}

// isOfStartingNode reports whether a znode is one that a node writes before its broker has a directory: the number of
// nodes, or its empty parent. A first start that has ended there must be able to continue.
func isOfStartingNode(path string, data []byte) bool {
	if path == zklayout.NodesPath {
		_, err := strconv.Atoi(string(data))
		return err == nil
	}
	return len(data) == 0 && strings.HasPrefix(zklayout.NodesPath, path+"/")
}
