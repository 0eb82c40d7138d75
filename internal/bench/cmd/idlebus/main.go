// Command idlebus is our subject in the rows embedded/idle. It opens a bus in a directory, handles one job, and waits
// for more until it is killed. It is a program of its own because importing nats-server starts a periodic timer.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/vivarium-go/vivarium/mq"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: idlebus DIR")
	}
	log.Fatal(run(context.Background(), os.Args[1]))
}

func run(ctx context.Context, dir string) error {
	client, err := mq.Open(ctx, "file:"+dir)
	if err != nil {
		return err
	}
	defer client.Close()

	jobs, err := client.NewQueue(mq.JobQueue("jobs"))
	if err != nil {
		return err
	}
	if err := jobs.Send(ctx, &mq.Message{Value: []byte("job")}); err != nil {
		return err
	}
	return jobs.Receive(ctx, func(context.Context, *mq.Message) error {
		fmt.Println("handled")
		return nil
	})
}
