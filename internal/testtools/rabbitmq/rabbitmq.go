package rabbitmq

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// release is the RabbitMQ version to compare with. Distributions have older versions, which behave differently.
const release = "4.2.5"

// installTimeout bounds one run of micromamba.
const installTimeout = 5 * time.Minute

// cookie is the secret with which the nodes of this process admit one another.
var cookie = rand.Text()

// ErrUnavailable is returned when this machine lacks micromamba. A failed installation is another error.
var ErrUnavailable = errors.New("unavailable")

// An Installation is the directory that holds RabbitMQ and Erlang.
type Installation string

// Install returns the installation in the cache. If there is none, micromamba makes it from conda-forge.
func Install(ctx context.Context) (Installation, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	dir := filepath.Join(cache, "vivarium-interop", "rabbitmq-"+release)
	complete := filepath.Join(dir, "complete")
	if _, err := os.Stat(complete); err == nil {
		return Installation(dir), nil
	}

	if _, err := exec.LookPath("micromamba"); err != nil {
		return "", fmt.Errorf("RabbitMQ %s is %w: %w", release, ErrUnavailable, err)
	}
	if err := os.RemoveAll(dir); err != nil { // what an interrupted run has left
		return "", err
	}

	ctx, cancel := context.WithTimeout(ctx, installTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "micromamba", "create", "-q", "-y", "-p", dir, "-c", "conda-forge", "rabbitmq-server="+release)
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("micromamba cannot install RabbitMQ %s from conda-forge: %w: %.500s", release, err, out)
	}
	return Installation(dir), os.WriteFile(complete, nil, 0o644)
}

// A Node is one server. All its ports are on 127.0.0.1.
type Node struct {
	Dir              string // an empty directory, for its configuration and data
	Port             int    // for AMQP
	STOMPPort        int    // 0: no STOMP
	DistributionPort int    // for other nodes
	MapperPort       int    // where the process of [Installation.Mapper] listens; the same for the nodes of a cluster
	Seed             *Node  // a running node whose cluster this one joins; nil: none
}

func (n *Node) name() string { return fmt.Sprintf("rabbit%d@localhost", n.DistributionPort) }

// Mapper returns the command that runs epmd, Erlang's port mapper, in the foreground. It must listen before a node
// starts.
func (in Installation) Mapper(port int) []string {
	return []string{filepath.Join(string(in), "bin", "epmd"), "-address", "127.0.0.1", "-port", fmt.Sprint(port)}
}

// definitions are the user and the virtual hosts of every node.
const definitions = `{
	"users": [{"name": "guest", "password": "guest", "tags": []}],
	"vhosts": [{"name": "/"}, {"name": "other"}],
	"permissions": [
		{"user": "guest", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"},
		{"user": "guest", "vhost": "other", "configure": ".*", "write": ".*", "read": ".*"}
	]
}`

// Server writes a node's configuration, and returns the command that runs it. The process becomes Erlang's virtual
// machine, so killing it leaves nothing behind. The user is guest, and so is the password. The virtual hosts
// are "/" and "other".
func (in Installation) Server(n Node) ([]string, error) {
	file := func(name string) string { return filepath.Join(n.Dir, name) }
	config := fmt.Sprintf("load_definitions = %s\nlisteners.tcp.1 = 127.0.0.1:%d\n", file("definitions.json"), n.Port)
	plugins := "[].\n"
	if n.STOMPPort != 0 {
		config += fmt.Sprintf("stomp.listeners.tcp.1 = 127.0.0.1:%d\n", n.STOMPPort)
		plugins = "[rabbitmq_stomp].\n"
	}
	if n.Seed != nil {
		config += fmt.Sprintf("cluster_formation.peer_discovery_backend = classic_config\n"+
			"cluster_formation.classic_config.nodes.1 = %s\ncluster_formation.classic_config.nodes.2 = %s\n", n.Seed.name(), n.name())
	}

	write := func(name, text string) error { return os.WriteFile(file(name), []byte(text), 0o600) }
	err := errors.Join(write("rabbitmq.conf", config), write("plugins", plugins), write("definitions.json", definitions))
	return []string{
		"env", "-i", "LANG=C.UTF-8", "HOME=" + n.Dir, "PATH=" + filepath.Join(string(in), "bin") + ":/usr/bin:/bin",
		// These flags also reach the short-lived Erlang VMs that RabbitMQ starts. Idle schedulers do not spin.
		"ERL_AFLAGS=-start_epmd false -kernel inet_dist_use_interface {127,0,0,1} +sbwt none +sbwtdcpu none +sbwtdio none",
		fmt.Sprint("ERL_EPMD_PORT=", n.MapperPort), "ERL_EPMD_ADDRESS=127.0.0.1",
		fmt.Sprint("RABBITMQ_DIST_PORT=", n.DistributionPort), "RABBITMQ_NODENAME=" + n.name(),
		"RABBITMQ_ERLANG_COOKIE=" + cookie,
		"RABBITMQ_CONFIG_FILE=" + file("rabbitmq.conf"), "RABBITMQ_ENABLED_PLUGINS_FILE=" + file("plugins"),
		"RABBITMQ_MNESIA_BASE=" + file("data"), "RABBITMQ_LOG_BASE=" + file("log"), "RABBITMQ_LOGS=-",
		"RUNNING_UNDER_SYSTEMD=true", // the script then replaces itself with the Erlang VM
		"sh", "-c", `exec "$0" >&2`, filepath.Join(string(in), "lib", "rabbitmq", "sbin", "rabbitmq-server"),
	}, err
}

// Eval returns the command that has a running node evaluate an expression of Erlang, and prints the result.
func (in Installation) Eval(n Node, expression string) []string {
	return []string{
		"env", "-i", "LANG=C.UTF-8", "HOME=" + n.Dir, "PATH=" + filepath.Join(string(in), "bin") + ":/usr/bin:/bin",
		"ERL_AFLAGS=-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
		fmt.Sprint("ERL_EPMD_PORT=", n.MapperPort), "ERL_EPMD_ADDRESS=127.0.0.1",
		filepath.Join(string(in), "lib", "rabbitmq", "sbin", "rabbitmqctl"), "--node", n.name(), "--erlang-cookie", cookie, "eval", expression,
	}
}
