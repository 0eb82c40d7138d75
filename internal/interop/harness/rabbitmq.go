package harness

import (
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/rabbitmq"
)

// RabbitMQ has the addresses of a running RabbitMQ 4. Its user is guest, and so is the password. Its virtual
// hosts are "/" and "other".
type RabbitMQ struct {
	AMQP  string
	STOMP string // empty unless it was asked for

	installation rabbitmq.Installation
	node         rabbitmq.Node
}

// Eval has the server evaluate an expression of Erlang, and returns what rabbitmqctl prints.
func (r RabbitMQ) Eval(expression string) (string, error) {
	command := r.installation.Eval(r.node, expression)
	out, err := Command("", command[0], command[1:]...).CombinedOutput()
	return string(out), err
}

// rabbitPatience is how long RabbitMQ may take to start on a busy machine. An idle one needs five seconds.
const rabbitPatience = 3 * time.Minute

// StartRabbitMQ starts one node on free loopback ports, with its STOMP plugin if stomp is set. The test is skipped
// under -short, and where RabbitMQ cannot be installed.
func StartRabbitMQ(t *testing.T, stomp bool) RabbitMQ {
	t.Helper()
	installation := InstallRabbitMQ(t)
	ports := FreePorts(t, 4)
	node := rabbitmq.Node{Dir: t.TempDir(), MapperPort: ports[0], DistributionPort: ports[1], Port: ports[2]}
	if stomp {
		node.STOMPPort = ports[3]
	}
	server, err := installation.Server(node)
	require.NoError(t, err)
	mapper := installation.Mapper(node.MapperPort)
	StartProgram(t, filepath.Join(node.Dir, "epmd.log"), mapper[0], mapper[1:]...).awaitPort(t, node.MapperPort)
	program := StartProgram(t, filepath.Join(node.Dir, "rabbitmq.log"), server[0], server[1:]...)
	r := RabbitMQ{AMQP: program.awaitPort(t, node.Port), installation: installation, node: node}
	if stomp {
		r.STOMP = program.awaitPort(t, node.STOMPPort)
	}
	return r
}

// InstallRabbitMQ is the part of [StartRabbitMQ] that may need the network, and that skips the test.
func InstallRabbitMQ(t *testing.T) rabbitmq.Installation {
	t.Helper()
	if testing.Short() {
		t.Skip("RabbitMQ takes seconds to start")
	}
	defer lockCache(t, "rabbitmq")()
	installation, err := rabbitmq.Install(t.Context())
	if errors.Is(err, rabbitmq.ErrUnavailable) {
		t.Skip(err)
	}
	require.NoError(t, err)
	return installation
}

// awaitPort waits until the program listens on a loopback port, and returns that address.
func (p *Program) awaitPort(t *testing.T, port int) string {
	t.Helper()
	addr := fmt.Sprint("127.0.0.1:", port)
	WaitUpTo(t, rabbitPatience, "a listener on "+addr, func() bool {
		select {
		case <-p.exited:
			t.Fatal("the program has ended")
		case <-time.After(50 * time.Millisecond):
		}
		conn, err := net.Dial("tcp", addr)
		return err == nil && conn.Close() == nil
	})
	return addr
}
