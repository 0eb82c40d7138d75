package zoocfg

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/vivarium-go/vivarium/internal/security/tlskeys"
	"github.com/vivarium-go/vivarium/zk/internal/listen"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// This file turns a parsed zoo.cfg into a server's configuration. FileConfig.lines has the line number of each key, so
// f.lines[key] != 0 says that the file sets the key, even if to 0. The id 0 is not valid here, so a file's server.0
// gets the id serverIDOfZero, which messages translate back.

// vivariumDir is where a server keeps its state below dataDir, as Apache
// ZooKeeper does in version-2: both can lie side by side.
const vivariumDir = "vivarium"

// fileTickTime is the tickTime of a zoo.cfg that does not say it.
const fileTickTime = 3 * time.Second

// ServerConfig returns the configuration of the member with the id MyID, or of a standalone server. Keys that are not
// set get Apache ZooKeeper's defaults: a tickTime of 3 s, and a maxSessionTimeout of 20 ticks. It also
// applies the rules of exposure.go to Admin and Metrics. The caller sets FS, Bootstrap and Logger.
func (f *FileConfig) ServerConfig() (servercfg.Config, error) {
	c := f.Server
	var errs []error
	fail := func(key, format string, args ...any) { errs = append(errs, f.keyError(key, format, args...)) }
	if f.DataDir == "" {
		fail("dataDir", "is not set")
	}

	c.DataDir = filepath.Join(f.DataDir, vivariumDir)
	if f.DataLogDir != "" && f.DataLogDir != f.DataDir {
		c.DataLogDir = filepath.Join(f.DataLogDir, vivariumDir)
	}

	c.TickTime = cmp.Or(c.TickTime, fileTickTime)
	c.MinSessionTimeout = cmp.Or(c.MinSessionTimeout, 2*c.TickTime)
	c.MaxSessionTimeout = cmp.Or(c.MaxSessionTimeout, 20*c.TickTime)
	if c.MinSessionTimeout > c.MaxSessionTimeout {
		fail("minSessionTimeout", "%v is above maxSessionTimeout %v", c.MinSessionTimeout, c.MaxSessionTimeout)
	}

	if _, said := f.lines["standaloneEnabled"]; !said {
		c.Standalone = true
	}
	c.AllowInsecure = true // the operator has chosen the addresses in the file
	errs = append(errs, f.setIdentity(&c), f.setClientEndpoints(&c), f.setAuth(&c), f.setJoinSecret(&c))
	f.limitExposure(&c)
	f.limitAdminServer(&c)
	var err error
	if c.PeerTLS, err = f.quorumTLS(); err != nil {
		errs = append(errs, err)
	}
	return c, errors.Join(errs...)
}

// joinSecretKey names the file with Config.PeerJoinSecret. A zoo.cfg itself is often readable by everybody.
const joinSecretKey = "peerJoinSecretPath"

// setJoinSecret reads the secret, which is the file's text without the blanks and line ends around it.
func (f *FileConfig) setJoinSecret(c *servercfg.Config) error {
	key := f.keyAsWritten(joinSecretKey)
	if f.lines[key] == 0 {
		return nil
	}

	text, err := tlskeys.ReadFile(f.joinSecretPath)
	if err != nil {
		return f.keyError(key, "%w", err)
	}
	c.PeerJoinSecret = bytes.TrimSpace(text)
	if len(c.PeerJoinSecret) == 0 {
		return f.keyError(key, "%s is empty", f.joinSecretPath)
	}
	return nil
}

// setIdentity fills in the server's id and the ensemble's members.
func (f *FileConfig) setIdentity(c *servercfg.Config) error {
	if len(f.Members) == 0 {
		if !c.Standalone { // other servers could join, and would need this one's peer address
			return f.keyError("standaloneEnabled", "is false, which needs a line server.N for this server, as in Apache ZooKeeper")
		}
		c.ID = max(f.MyID, 1)
		c.Servers = []membership.ServerSpec{{ID: c.ID, Peer: "127.0.0.1:0"}}
		return nil
	}

	c.ID = f.MyID
	c.Servers = slices.Clone(f.Members)
	if f.isStandalone() {
		c.ID = f.Members[0].ID
	}

	var errs []error
	if len(f.Members) > 1 {
		for _, key := range []string{"initLimit", "syncLimit"} {
			if f.lines[key] == 0 {
				errs = append(errs, f.keyError(key, "is not set"))
			}
		}
	}

	i := slices.IndexFunc(f.Members, func(m membership.ServerSpec) bool { return m.ID == c.ID })
	if i < 0 {
		return errors.Join(append(errs, f.noSuchMember())...)
	}

	self := f.Members[i]
	if f.Observer != self.Observer && f.lines["peerType"] != 0 {
		f.warn("peerType differs from the role in server.%d, which takes precedence", self.ID)
	}

	if f.ListenOnAll {
		_, port, err := net.SplitHostPort(self.Peer)
		errs = append(errs, err)
		c.PeerListen = net.JoinHostPort("", port)
		f.warn("quorumListenOnAllIPs: the server listens for peers on all interfaces")
	}
	return errors.Join(errs...)
}

// noSuchMember returns the error for a myid that has no line server.N.
func (f *FileConfig) noSuchMember() error {
	id := f.MyID
	if f.myIDIsZero && id == serverIDOfZero {
		id = 0
	}
	return &Error{File: f.MembersFile(), Err: fmt.Errorf("there is no server.%d, which is this server's id according to the file %s", id, filepath.Join(f.DataDir, "myid"))}
}

// Explain adds to an error of StartServer the file, line and key that have caused it. It returns other errors
// unchanged.
func (f *FileConfig) Explain(err error) error {
	if at, ok := errors.AsType[*listen.AddressError](err); ok {
		return f.keyError(f.keyOfAddress(at), "%w", err)
	}
	if at, ok := errors.AsType[*fs.PathError](err); ok {
		for _, key := range []struct{ name, dir string }{{"dataLogDir", f.DataLogDir}, {"dataDir", f.DataDir}} {
			if dir := filepath.Join(key.dir, vivariumDir); key.dir != "" && (within(dir, at.Path) || within(at.Path, dir)) {
				return f.keyError(key.name, "%w", err)
			}
		}
	}
	return err
}

// within says whether a path is dir or lies below it.
func within(dir, path string) bool {
	inner, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(inner)
}

// keyOfAddress returns the key that has set the address on which the server failed to listen.
func (f *FileConfig) keyOfAddress(at *listen.AddressError) string {
	for _, c := range []struct{ hostKey, portKey, address string }{
		{"clientPortAddress", "clientPort", address(f.ClientAddress, f.ClientPort)},
		{"secureClientPortAddress", "secureClientPort", address(f.SecureAddress, f.SecureClientPort)},
	} {
		asWritten := at.Address == c.address || at.Address == loopbackHost+c.address // see limitExposure
		matches := at.Whose == "client" && asWritten && f.lines[c.portKey] != 0
		if !matches {
			continue
		}
		if f.lines[c.hostKey] != 0 {
			return c.hostKey
		}
		return c.portKey
	}

	switch {
	case f.isStandalone() && len(f.Members) == 1:
		return "server." + strconv.FormatInt(f.Members[0].ID, 10)
	case f.hasServerZero && f.MyID == serverIDOfZero:
		return "server.0"
	}
	return "server." + strconv.FormatInt(f.MyID, 10)
}

// setClientEndpoints sets the addresses on which the server listens for clients. They come from clientPort,
// secureClientPort and the server's own line server.N.
func (f *FileConfig) setClientEndpoints(c *servercfg.Config) error {
	var errs []error
	plain := "" // the address for clients without TLS
	if f.ClientPort != 0 || f.lines["clientPort"] != 0 {
		plain = address(f.ClientAddress, f.ClientPort)
	}

	for _, m := range c.Servers {
		if m.ID != c.ID || m.Client == "" {
			continue
		}
		var err error
		plain, err = f.plainAddress(plain, m)
		errs = append(errs, err)
	}

	if plain != "" {
		c.Clients = append(c.Clients, servercfg.Endpoint{Address: plain})
	}

	if f.SecureClientPort != 0 || f.lines["secureClientPort"] != 0 {
		t, err := f.clientPortTLS()
		if err != nil {
			errs = append(errs, err)
		} else if t == nil {
			errs = append(errs, f.keyError("secureClientPort", "is set, but no key ssl.*"))
		}
		c.Clients = append(c.Clients, servercfg.Endpoint{Address: address(f.SecureAddress, f.SecureClientPort), TLS: t})
	}

	if len(c.Clients) == 0 {
		f.warn("neither clientPort nor secureClientPort is set: no client can connect")
	}
	return errors.Join(errs...)
}

// plainAddress reconciles two sources of the address for clients without TLS: the server's own line server.N, and
// static, which comes from clientPort and may be empty. It returns "" if the server has only a secure port.
func (f *FileConfig) plainAddress(static string, self membership.ServerSpec) (string, error) {
	memberHost, memberPort, err := net.SplitHostPort(self.Client)
	if err != nil {
		return self.Client, err
	}
	if static == "" {
		namesSecurePort := f.SecureClientPort != 0 && memberPort == strconv.Itoa(f.SecureClientPort) && f.isSecureHost(memberHost)
		if namesSecurePort {
			return "", nil
		}
		return self.Client, nil
	}

	staticHost, staticPort, _ := net.SplitHostPort(static)
	hasStaticHost := !membership.IsUnspecified(staticHost)
	if f.DynamicConfigFile != "" { // a reconfiguration replaces only the dynamic file, so the two may disagree
		if staticPort != memberPort {
			f.warn("clientPort %s is out of date: server.%d says %s, which takes precedence", staticPort, self.ID, memberPort)
		}
		if hasStaticHost {
			return membership.FollowPort(static, static, self.Client), nil // static's host with the port of server.N
		}
		return self.Client, nil
	}

	switch {
	case staticPort != memberPort:
		return self.Client, f.keyError("clientPort", "is %s, and server.%d says %s", staticPort, self.ID, memberPort)
	case hasStaticHost && differ(staticHost, memberHost):
		return self.Client, f.keyError("clientPortAddress", "is %s, and server.%d says %s", staticHost, self.ID, memberHost)
	case hasStaticHost && membership.IsUnspecified(memberHost):
		return static, nil
	}
	return self.Client, nil
}

// isSecureHost reports whether a listener on host would collide with that of secureClientPort.
func (f *FileConfig) isSecureHost(host string) bool {
	return membership.IsUnspecified(host) || membership.IsUnspecified(f.SecureAddress) || !differ(host, f.SecureAddress)
}

// differ reports whether two hosts are certainly different, which it knows only for unequal IP addresses.
func differ(a, b string) bool {
	x, errX := netip.ParseAddr(a)
	y, errY := netip.ParseAddr(b)
	return errX == nil && errY == nil && x.Unmap() != y.Unmap()
}
