// Thousands of devices of a pool for benchmarks/devices.py, each with a connection of its own. They speak the protocol
// of docs/reference/http.md and send the same update in every round.
// The program prints "joined" once each has joined at least once.
package main

import (
	"bufio"
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math"
	random "math/rand/v2"
	"net/http"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// Fields of the messages in umbel.proto.
const (
	welcome, task, finished = 1, 2, 5 // ServerMessage fields
	refused                 = 6       // ServerMessage field
	secondsOfRefused        = 4       // Refused field
	jobOfWelcome            = 4       // Welcome field
	round, attempt, epoch   = 2, 3, 4 // Task fields
	version                 = 5       // Task field
	longestPause            = 30 * time.Second
)

var (
	hello   = []byte{0x0a, 0x03, 0x0a, 0x01, 0x01} // ClientMessage with Hello{protocol_versions: [1]}
	declare = []byte{0x12, 0x02, 0x08, 0x64}       // ClientMessage with Declare{num_examples: 100}

	address = flag.String("address", "", "host and port of the server")
	name    = flag.String("name", "", "DNS name in the server's certificate")
	folder  = flag.String("tls", "", "folder with tls.crt, tls.key and ca.crt of the fleet")
	count   = flag.Int64("devices", 10_000, "")
	spread  = flag.Duration("spread", 20*time.Second, "time in which the devices dial for the first time")
	update  = flag.String("update", "", "file with what follows the header of an update: data, digest and padding")
	length  = flag.Uint64("length", 0, "bytes of the data in that file")
	work    = flag.Duration("work", 0, "mean time for which a device pretends to train")

	joined  atomic.Int64
	content []byte
	config  *tls.Config
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	certificate, err := tls.LoadX509KeyPair(*folder+"/tls.crt", *folder+"/tls.key")
	check(err)
	authority, err := os.ReadFile(*folder + "/ca.crt")
	check(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	config = &tls.Config{
		Certificates: []tls.Certificate{certificate}, RootCAs: roots, ServerName: *name, MinVersion: tls.VersionTLS13,
	}
	content, err = os.ReadFile(*update)
	check(err)
	ended := make(chan bool)
	for range *count {
		go live(ended)
	}
	for range *count {
		<-ended
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// live connects again and again, with random pauses that grow, until the job has ended.
func live(ended chan<- bool) {
	device := drawn()
	time.Sleep(random.N(*spread + 1))
	countOnce := sync.OnceFunc(func() {
		if joined.Add(1) == *count {
			fmt.Println("joined")
		}
	})
	for pause := time.Second / 2; ; pause = min(2*pause, longestPause) {
		it := &session{device: device, onJoin: countOnce}
		over, err := it.run()
		if it.joined {
			pause = time.Second / 2
		}
		if over {
			ended <- true
			return
		}
		if it.away > 0 {
			time.Sleep(it.away)
		} else if err != nil {
			time.Sleep(random.N(pause))
		}
	}
}

type session struct {
	device string
	job    string
	in     *bufio.Reader
	out    *tls.Conn
	joined bool
	onJoin func()
	away   time.Duration // after which the server wants the device to come back
}

// run returns true if the job has ended.
func (it *session) run() (bool, error) {
	var err error
	if it.out, err = tls.Dial("tcp", *address, config); err != nil {
		return false, err
	}
	defer it.out.Close()
	it.in = bufio.NewReaderSize(it.out, 1024)
	path := "sessions/" + drawn()
	if _, _, err = it.ask("PUT", path, hello); err != nil {
		return false, err
	}
	for number, wait := 1, "20"; ; {
		answer, body, err := it.ask("GET", fmt.Sprintf("%s/%d?wait=%s", path, number, wait), nil)
		if err != nil {
			return false, err
		}
		if told := answer.Header.Get("Umbel-Wait"); told != "" {
			wait = told
		}
		if answer.StatusCode == http.StatusGone {
			return false, errors.New("the session has ended")
		}
		if answer.StatusCode != http.StatusOK {
			continue
		}
		number++
		kind, _, size := protowire.ConsumeTag(body)
		message, _ := protowire.ConsumeBytes(body[size:])
		switch kind {
		case welcome:
			it.job = string(fields(message)[jobOfWelcome].bytes)
			if _, _, err = it.ask("POST", path, declare); err != nil {
				return false, err
			}
			it.joined = true
			it.onJoin()
		case task:
			if err = it.train(fields(message)); err != nil {
				return false, err
			}
		case refused:
			seconds := math.Float64frombits(fields(message)[secondsOfRefused].number)
			it.away = time.Duration(seconds * float64(time.Second))
			_, _, _ = it.ask("DELETE", path)
			return false, errors.New("the server has refused the device")
		case finished:
			return true, nil
		}
	}
}

func (it *session) train(task map[protowire.Number]value) error {
	if _, _, err := it.ask("GET", fmt.Sprintf("models/%s/%d", it.job, task[version].number), nil); err != nil {
		return err
	}
	time.Sleep(*work/2 + random.N(*work+1))
	header := protowire.AppendTag(nil, 1, protowire.BytesType)
	header = protowire.AppendString(header, it.job)
	for field, number := range []uint64{task[round].number, task[attempt].number, task[epoch].number, *length} {
		header = protowire.AppendTag(header, protowire.Number(field+2), protowire.VarintType)
		header = protowire.AppendVarint(header, number)
	}
	_, _, err := it.ask("POST", "updates", protowire.AppendBytes(nil, header), content)
	return err
}

// ask makes a request with these parts as its body, and returns the answer and its body.
func (it *session) ask(method, path string, parts ...[]byte) (*http.Response, []byte, error) {
	size := 0
	for _, part := range parts {
		size += len(part)
	}
	var head bytes.Buffer
	fmt.Fprintf(&head, "%s /v1/%s HTTP/1.1\r\nHost: x\r\nUmbel-Device: %s\r\n", method, path, it.device)
	if size > 0 {
		head.WriteString("Content-Length: " + strconv.Itoa(size) + "\r\n")
	}
	head.WriteString("\r\n")
	for _, part := range append([][]byte{head.Bytes()}, parts...) {
		if _, err := it.out.Write(part); err != nil {
			return nil, nil, err
		}
	}
	answer, err := http.ReadResponse(it.in, nil)
	if err != nil {
		return nil, nil, err
	}
	body, err := io.ReadAll(answer.Body)
	return answer, body, err
}

type value struct {
	number uint64
	bytes  []byte
}

// fields returns the numbers and byte strings of a message by their field.
func fields(message []byte) map[protowire.Number]value {
	found := map[protowire.Number]value{}
	for len(message) > 0 {
		field, kind, size := protowire.ConsumeTag(message)
		rest := message[size:]
		switch kind {
		case protowire.VarintType:
			number, _ := protowire.ConsumeVarint(rest)
			found[field] = value{number: number}
		case protowire.Fixed64Type:
			number, _ := protowire.ConsumeFixed64(rest)
			found[field] = value{number: number}
		case protowire.BytesType:
			content, _ := protowire.ConsumeBytes(rest)
			found[field] = value{bytes: content}
		}
		message = rest[protowire.ConsumeFieldValue(field, kind, rest):]
	}
	return found
}

func drawn() string {
	name := make([]byte, 16)
	_, _ = rand.Read(name)
	return hex.EncodeToString(name)
}
