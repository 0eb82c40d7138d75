package zoocfg

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/properties"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
)

// This file reads the ensemble's members, and the file myid, which says which member this server is.

// serverIDOfZero is the id that server.0 gets. Apache ZooKeeper allows the id 0 and this server does not, so the
// highest id stands in for it.
const serverIDOfZero = membership.ServerIDMax

// addMember applies a key server.N.
func (f *FileConfig) addMember(number, value string) error {
	id, err := strconv.ParseInt(number, 10, 64)
	if err != nil {
		return fmt.Errorf("server id %q is not a number", number)
	}
	if id == 0 {
		id = serverIDOfZero
		f.hasServerZero = true
		f.warn("server.0 is known as server.%d here", id)
	}
	spec, err := membership.ParseServerSpec(id, value)
	if err != nil {
		return err
	}
	f.Members = append(f.Members, spec)
	if _, client, _ := strings.Cut(value, ";"); strings.Contains(client, ":") {
		f.withClientHost = append(f.withClientHost, id)
	}
	return nil
}

// applyGroups sets the members' groups and weights from the keys group.N=a:b:c and weight.N=w.
func (f *FileConfig) applyGroups() {
	members := make(map[string]*membership.ServerSpec) // by id, as the file writes it
	for i := range f.Members {
		members[strconv.FormatInt(f.Members[i].ID, 10)] = &f.Members[i]
		if f.hasServerZero && f.Members[i].ID == serverIDOfZero {
			members["0"] = &f.Members[i]
		}
	}

	keys := slices.Sorted(maps.Keys(f.groups)) // group before weight
	for _, key := range keys {
		kind, number, _ := strings.Cut(key, ".")
		n, err := strconv.ParseInt(number, 10, 32)
		groupZero := n == 0 && kind == "group"
		if err != nil || n < 0 || groupZero {
			f.fail(key, "%q is not a number from 1", number)
			continue
		}
		if kind == "weight" {
			f.applyWeight(key, number, members[number])
		} else {
			f.applyGroup(key, n, members)
		}
	}
}

// applyGroup puts the servers that a key group.N lists into that group.
func (f *FileConfig) applyGroup(key string, group int64, members map[string]*membership.ServerSpec) {
	for id := range strings.SplitSeq(f.groups[key], ":") {
		switch member := members[strings.TrimSpace(id)]; {
		case member == nil:
			f.fail(key, "there is no server.%s", id)
		case member.Group != 0:
			f.fail(key, "server.%s is in another group, too", id)
		default:
			member.Group = group
			member.Weight = 1
		}
	}
}

// applyWeight applies a key weight.N. member is nil if no server has that id.
func (f *FileConfig) applyWeight(key, id string, member *membership.ServerSpec) {
	weight, err := strconv.ParseInt(f.groups[key], 10, 32)
	switch {
	case err != nil || weight < 0:
		f.fail(key, "%q is not a weight", f.groups[key])
	case member == nil:
		f.fail(key, "there is no server.%s", id)
	case member.Group == 0:
		f.fail(key, "server.%s is in no group", id)
	default:
		member.Weight = weight
	}
}

// checkDynamic refuses the keys server.N, group.N and weight.N in a zoo.cfg that names a dynamic configuration file.
func (f *FileConfig) checkDynamic() {
	for _, key := range slices.Sorted(maps.Keys(f.lines)) {
		kind, _, dotted := strings.Cut(key, ".")
		isMembershipKey := kind == "server" || kind == "group" || kind == "weight"
		if f.DynamicConfigFile != "" && dotted && isMembershipKey {
			f.fail(key, "must be in the dynamic configuration file %s", f.DynamicConfigFile)
		}
	}
}

// readDynamic reads the members from the file that dynamicConfigFile names. If that file has no key version, the
// version is the suffix of its name.
func (f *FileConfig) readDynamic() error {
	path := f.DynamicConfigFile
	if v, err := strconv.ParseUint(strings.TrimPrefix(filepath.Ext(path), "."), 16, 64); err == nil {
		f.Version = int64(v)
	}
	file, err := os.Open(path)
	if err != nil {
		return f.keyError("dynamicConfigFile", "%w", err)
	}
	defer file.Close()
	return f.read(path, file, dynamicFile)
}

// isStandalone reports whether the file describes a standalone server, which may still have a line server.N. Its myid
// is ignored.
func (f *FileConfig) isStandalone() bool {
	_, isSet := f.lines["standaloneEnabled"]
	enabled := f.Server.Standalone || !isSet // as in Apache ZooKeeper, the default is true
	return len(f.Members) == 0 || (len(f.Members) == 1 && enabled)
}

// readMyID reads the first line of the file myid, which an ensemble must have.
func (f *FileConfig) readMyID() error {
	if f.DataDir == "" {
		return nil
	}
	path := filepath.Join(f.DataDir, "myid")
	file, err := os.Open(path)
	if errors.Is(err, os.ErrNotExist) && f.isStandalone() {
		return nil
	}
	if err != nil {
		return fmt.Errorf("zk: myid: %w", err)
	}
	defer file.Close()
	text, err := properties.ReadText(file, configBytesMax)
	if err != nil {
		return readErrorOf(path, err)
	}

	text, _, _ = strings.Cut(strings.TrimSpace(text), "\n")
	text = strings.Trim(strings.TrimSpace(text), `"'`) // Windows' echo writes the quotes
	id, err := strconv.ParseInt(text, 10, 64)
	if err != nil || id < 0 || id > membership.ServerIDMax {
		return &Error{File: path, Line: 1, Err: fmt.Errorf("%.40q is not a number between 1 and %d", text, membership.ServerIDMax)}
	}
	if id == 0 {
		id = serverIDOfZero
		f.myIDIsZero = true
	}
	f.MyID = id
	return nil
}
