package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"strings"
	"sync"
	"time"

	"sidecar.io/e2e/testkit/harness/stores"
)

const (
	clientsPerPod  = 2
	reconnectDelay = 50 * time.Millisecond
)

var httpClient = http.Client{Timeout: stores.Timeout, Transport: &http.Transport{DisableKeepAlives: true}}

// endpoint is where the clients of one pod connect.
type endpoint struct {
	pod         int
	redis, http string
	onlyReads   bool
	// namespace is the path of the network namespace in which to connect, if that is not our own.
	namespace string
}

// application is the clients of one pod.
type application struct {
	cancel  context.CancelFunc
	running sync.WaitGroup
	clients []*client
}

func startApplication(h *history, w workload, at endpoint) *application {
	ctx, cancel := context.WithCancel(context.Background())
	a := &application{cancel: cancel}
	for index := range clientsPerPod {
		number := at.pod*clientsPerPod + index
		random := rand.New(rand.NewPCG(w.seed, uint64(100+number)))
		c := &client{history: h, endpoint: at, generator: generator{w, number, random, at.onlyReads, 0}}
		a.clients = append(a.clients, c)
		a.running.Go(func() { c.run(ctx) })
	}
	return a
}

func runApplications(h *history, w workload, endpoints []endpoint, duration time.Duration) (err error) {
	h.started = time.Now()
	var applications []*application
	for _, at := range endpoints {
		applications = append(applications, startApplication(h, w, at))
	}
	time.Sleep(duration)
	for _, a := range applications {
		err = errors.Join(err, a.stop())
	}
	return err
}

// stop lets the clients finish their requests, and then reads every key. It fails if a client has hung.
func (a *application) stop() (err error) {
	a.cancel()
	a.running.Wait()
	var everything [][]string
	for _, key := range keyNames {
		everything = append(everything, []string{"MGET", key}, []string{"HGETALL", key}, []string{"PTTL", key})
	}
	for _, c := range a.clients {
		if c.connection == nil && c.hang == nil {
			err = errors.Join(err, c.connect())
		}
		if c.connection != nil {
			c.perform([]request{{transaction, everything}}, nil)
		}
		c.disconnect()
		err = errors.Join(err, c.hang)
	}
	return err
}

type client struct {
	history    *history
	endpoint   endpoint
	generator  generator
	connection *stores.Client
	digest     string
	// hang is set once a request has had no reply within the timeout.
	hang error
}

func (c *client) run(ctx context.Context) {
	for ctx.Err() == nil && c.hang == nil {
		// The pod's sidecar may be restarting.
		if c.connection == nil && c.connect() != nil {
			time.Sleep(reconnectDelay)
			continue
		}
		var previous *operation
		for _, pipeline := range c.generator.next() {
			time.Sleep(time.Duration(c.generator.random.Int64N(int64(c.generator.maxPause))))
			if previous = c.perform(pipeline, previous); c.connection == nil {
				time.Sleep(reconnectDelay)
				break
			}
		}
	}
}

func (c *client) connect() error {
	connection, err := c.endpoint.dial()
	if err != nil {
		return err
	}
	digest, err := connection.Do([]string{"SELECT", fmt.Sprint(c.generator.database)}, []string{"SCRIPT", "LOAD", scriptSource})
	if err != nil {
		connection.Close()
		return err
	}
	c.connection, c.digest = connection, fmt.Sprint(digest)
	return nil
}

func (c *client) disconnect() {
	if c.connection != nil {
		c.connection.Close()
		c.connection = nil
	}
}

// perform records a pipeline and returns its first operation. After an error, it disconnects to end any WATCH.
func (c *client) perform(pipeline []request, watch *operation) *operation {
	var operations []*operation
	called := c.history.now()
	for _, r := range pipeline {
		operations = append(operations, &operation{request: r, client: c.generator.client, pod: c.endpoint.pod,
			watch: watch, called: called})
	}
	var err error
	if pipeline[0].form == httpCreation {
		err = c.create(operations[0])
	} else {
		err = c.exchange(operations)
	}
	for _, o := range operations {
		if o.returned == 0 {
			o.returned, o.outcome, o.reply = c.history.now(), unknown, err
		}
		if o.outcome != answered {
			c.disconnect()
		}
	}
	if os.IsTimeout(err) {
		c.hang = fmt.Errorf("no reply within %v: %v", stores.Timeout, operations[len(operations)-1])
	}
	c.history.add(operations...)
	return operations[0]
}

func (c *client) exchange(operations []*operation) error {
	var commands [][]string
	var counts []int
	for _, o := range operations {
		encoded := o.encode(c.digest)
		for _, command := range encoded {
			commands = append(commands, lengthen(command))
		}
		counts = append(counts, len(encoded))
	}
	err := c.connection.Send(commands...)
	for index, o := range operations {
		for count := 0; count < counts[index] && err == nil; count++ {
			o.reply, err = c.connection.Receive()
		}
		if err != nil {
			return err
		}
		o.returned, o.outcome, o.reply = c.history.now(), classify(o.reply), shorten(o.reply)
	}
	return nil
}

func classify(reply any) outcome {
	text, _ := reply.(stores.ErrorReply)
	switch code, _, _ := strings.Cut(string(text), " "); code {
	case "LOADING", "TRYAGAIN", "EXECABORT", "NOSCRIPT":
		return refused
	case "UNKNOWN":
		return unknown
	}
	return answered
}

func (c *client) create(o *operation) error {
	url := fmt.Sprintf("http://%s/map?k=%s", c.endpoint.http, o.commands[0][1])
	put, err := http.NewRequest(http.MethodPut, url, strings.NewReader(o.commands[0][2]))
	if err != nil {
		return err
	}
	put.Header.Set("If-None-Match", "*")
	response, err := httpClient.Do(put)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil {
		return err
	}
	o.returned, o.reply = c.history.now(), stores.ErrorReply(response.Status+": "+strings.TrimSpace(string(body)))
	switch response.StatusCode {
	case http.StatusCreated:
		o.reply = int64(1)
	case http.StatusPreconditionFailed:
		o.reply = int64(0)
	case http.StatusServiceUnavailable:
		o.outcome = refused
	case http.StatusGatewayTimeout:
		o.outcome = unknown
	}
	return nil
}
