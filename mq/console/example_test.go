package console_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/console"
)

func Example() {
	client, err := mq.Open(context.Background(), "mem:")
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	mux := http.NewServeMux()
	server := httptest.NewServer(mux) // stands for the program's own server
	defer server.Close()

	password := rand.Text() // or from the program's configuration
	page, err := console.New(console.Config{Cluster: client.Embedded(), Password: password})
	if err != nil {
		log.Fatal(err)
	}
	mux.Handle("/debug/mq/", page) // any path that ends in a slash
	defer page.Close()

	resp, err := http.Get("http://viewer:" + password + "@" + server.Listener.Addr().String() + "/debug/mq/")
	if err != nil {
		log.Fatal(err)
	}
	defer resp.Body.Close()
	fmt.Println(resp.Status, resp.Header.Get("Content-Type"))
	// Output: 200 OK text/html; charset=utf-8
}
