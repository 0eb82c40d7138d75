package kafkacli

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/zk"
)

// This file lets the commands work directly on Kafka's znodes, as the flag --zookeeper of Kafka 2's scripts does.

// connectZookeeper sets c.zookeeper. As the scripts do, it logs in by the JAAS file that KAFKA_OPTS names.
func (c *call) connectZookeeper(servers string) (err error) {
	cfg := zk.ClientConfig{Servers: []string{servers}, Network: c.env.network}
	if c.hasFlag("zk-tls-config-file") {
		if cfg.TLS, err = zk.ClientTLSFromProperties(c.flagText("zk-tls-config-file")); err != nil {
			return err
		}
	}

	if file := c.javaOption(cmdline.JAASOption); file != "" && c.javaOption("zookeeper.sasl.client") != "false" {
		if cfg.SASL, err = zk.SASLLoginFromJAAS(file, cmp.Or(c.javaOption("zookeeper.sasl.clientconfig"), "Client")); err != nil {
			c.printError(fmt.Errorf("not logging in to ZooKeeper: %w", err)) // the file may be for the brokers alone
		}
	}

	hasCertificate := cfg.TLS != nil && (len(cfg.TLS.Certificates) > 0 || cfg.TLS.GetClientCertificate != nil)
	// The certificate from --secret-file does not count as a login: the brokers of such a cluster do not log in, so
	// new znodes must not be restricted to this client's identity.
	c.zkAuthenticated = cfg.SASL != nil || hasCertificate
	if cfg.TLS, err = cmdline.SecretTLS(c.clientProps.secretFile, cfg.TLS); err != nil {
		return err
	}

	c.setActivity("waiting for ZooKeeper at %s", servers)
	if c.zookeeper, err = zk.Connect(c.stepContext(), cfg); err != nil {
		return err
	}
	if err := c.zookeeper.Sync(c.stepContext(), "/"); err != nil { // the last command may have spoken to another server
		return err
	}

	// Ignore an error here: if it matters, it recurs when the command reads its own znodes. The ACL of /brokers shows
	// whether the cluster's znodes are world-readable.
	list, _, err := c.zookeeper.ACL(c.stepContext(), "/brokers")
	c.znodesHidden = err == nil && !slices.ContainsFunc(list, func(a zk.ACL) bool { return a.ID.Scheme == "world" })
	return nil
}

func (c *call) javaOption(name string) string { return cmdline.JavaOption(c.env.getenv, name) }

// znodeChildren returns a znode's children in order; none if it is not there.
func (c *call) znodeChildren(path string) ([]string, error) {
	names, _, err := c.zookeeper.Children(c.stepContext(), path)
	if errors.Is(err, zk.ErrNoNode) {
		return nil, nil
	}
	slices.Sort(names)
	return names, err
}

// absentVersion is the version of a znode that is not there.
const absentVersion = -1

// readZnode reads JSON into v, if there is any, and returns the znode's version.
func (c *call) readZnode(path string, v any) (int32, error) {
	data, stat, err := c.zookeeper.Get(c.stepContext(), path)
	if errors.Is(err, zk.ErrNoNode) {
		return absentVersion, nil
	}
	if err != nil || len(data) == 0 {
		return stat.Version, err
	}
	if err := json.Unmarshal(data, v); err != nil {
		return 0, fmt.Errorf("znode %s: %w", path, err)
	}
	return stat.Version, nil
}

// configZnode is the value of znodes below /config.
type configZnode struct {
	Version int               `json:"version"`
	Config  map[string]string `json:"config"`
}

// registeredAddrs returns for each live broker its first listener with the client's security protocol.
func (c *call) registeredAddrs() (addrs []string, _ error) {
	ids, err := c.znodeChildren("/brokers/ids")
	if err != nil {
		return nil, err
	}
	if len(ids) == 0 {
		return nil, fmt.Errorf("no broker is registered at %s: are they running, and is the chroot that of their zookeeper.connect?", c.flagText("zookeeper"))
	}

	protocol := c.clientProps.text("security.protocol", "PLAINTEXT")
	if c.clientProps.secretFile != "" {
		// With --secret-file the client uses TLS, so PLAINTEXT becomes SSL, and SASL_PLAINTEXT becomes SASL_SSL.
		protocol = strings.Replace(strings.ToUpper(protocol), "PLAINTEXT", "SSL", 1)
	}
	for _, id := range ids {
		var broker struct {
			Endpoints []string
			Protocols map[string]string `json:"listener_security_protocol_map"`
		}
		if _, err := c.readZnode("/brokers/ids/"+id, &broker); err != nil {
			return nil, err
		}
		for _, endpoint := range broker.Endpoints {
			if name, addr, _ := strings.Cut(endpoint, "://"); strings.EqualFold(cmp.Or(broker.Protocols[name], name), protocol) {
				addrs = append(addrs, addr)
				break
			}
		}
	}

	if len(addrs) == 0 {
		return nil, fmt.Errorf("the brokers make this change, and none has a %s listener: say with --command-config how to reach them", protocol)
	}
	return addrs, nil
}

// changeNotification is the sequential znode that notifies brokers of a change.
type changeNotification struct {
	prefix string
	data   []byte
}

// znodeEdit tells updateZnode what to do with an edited value. The zero value only writes it back.
type znodeEdit struct {
	delete   bool    // delete the znode instead, unless it has children
	extraOps []zk.Op // run in the same multi
}

// updateZnode reads a znode's JSON value, changes it with edit, and writes it back in one multi with the notification.
// It starts over after a conflict with another writer.
func updateZnode[V any](c *call, path string, notification changeNotification, edit func(*V) (znodeEdit, error)) error {
	for {
		var v V
		version, err := c.readZnode(path, &v)
		if err != nil {
			return err
		}

		edited, err := edit(&v)
		if err != nil {
			return err
		}
		if edited.delete && version == absentVersion {
			return nil
		}
		if err := cmp.Or(c.makeParents(path), c.makeParents(notification.prefix)); err != nil {
			return err
		}

		op := c.writeBackOp(path, jsonOf(v), version, edited)
		notify := zk.CreateOp(notification.prefix, notification.data, zk.PersistentSequential, c.znodeACL(notification.prefix)...)
		_, err = c.zookeeper.Multi(c.stepContext(), append(edited.extraOps, op, notify)...)
		conflict := errors.Is(err, zk.ErrBadVersion) || errors.Is(err, zk.ErrNodeExists) || errors.Is(err, zk.ErrNoNode)
		if !conflict {
			return err
		}
	}
}

// writeBackOp returns the operation that creates, deletes or sets a znode that was read at version.
func (c *call) writeBackOp(path string, data []byte, version int32, edited znodeEdit) zk.Op {
	if version == absentVersion {
		return zk.CreateOp(path, data, zk.Persistent, c.znodeACL(path)...)
	}
	children, _ := c.znodeChildren(path)
	if edited.delete && len(children) == 0 {
		return zk.DeleteOp(path, version)
	}
	return zk.SetOp(path, data, version)
}

func (c *call) makeParents(path string) error {
	for i := 1; i < len(path); i++ {
		if path[i] != '/' {
			continue
		}
		_, err := c.zookeeper.Exists(c.stepContext(), path[:i])
		if errors.Is(err, zk.ErrNoNode) {
			_, err = c.zookeeper.Create(c.stepContext(), path[:i], nil, zk.Persistent, c.znodeACL(path[:i])...)
		}
		if errors.Is(err, zk.ErrNoNode) {
			return fmt.Errorf("the chroot does not exist yet, vivarium cli can create it: %w", err)
		}
		if err != nil && !errors.Is(err, zk.ErrNodeExists) {
			return err
		}
	}
	return nil
}

// znodeACL returns the ACL that Kafka's tools give a new znode: after a login only that identity may change the znode,
// or read passwords. If the cluster's znodes are not world-readable, neither is the new one.
func (c *call) znodeACL(path string) []zk.ACL {
	switch {
	case !c.zkAuthenticated:
		return nil
	case strings.HasPrefix(path, "/config/users"), c.znodesHidden:
		return []zk.ACL{zk.AuthACL(zk.PermAll)}
	}
	return []zk.ACL{zk.AuthACL(zk.PermAll), zk.WorldACL(zk.PermRead)}
}
