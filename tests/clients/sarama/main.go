// The Sarama driver for certify.py: commands and answers are lines of JSON, as in driver.py.
package main

import (
    "bytes"
    "encoding/json"
    "errors"
    "fmt"
    "io"
    "log"
    "os"

    "github.com/Shopify/sarama"
)

// Set by the install script: Sarama does not know its own version.
var version string

type object = map[string]interface{}

// unsupported says why the library cannot do what a command asks.
type unsupported string

func (why unsupported) Error() string { return string(why) }

type command struct {
    Do, Topic, Group, Instance, Acks, Compression string
    Partition, Partitions                         int32
    Offset                                        int64
    Count                                         int
    Seconds                                       float64
    Idempotent, Pattern                           bool
    Isolation                                     string
    Linger                                        float64
    Config                                        map[string]*string
    Records                                       []record
    // "earliest", "latest", an offset, or {"time": ms}.
    Start interface{}
}

type record struct {
    Key, Value interface{}
    Partition  int32
    Time       int64
    Headers    [][2]string
}

// filled turns a value of a command into bytes: text, null, or {"fill": n} for n bytes.
func filled(value interface{}) sarama.Encoder {
    switch value := value.(type) {
    case string:
        return sarama.StringEncoder(value)
    case object:
        return sarama.ByteEncoder(bytes.Repeat([]byte("x"), int(value["fill"].(float64))))
    }
    return nil
}

// text shows bytes as the suite compares them: long ones by their length.
func text(value []byte) interface{} {
    if value == nil {
        return nil
    }
    if len(value) >= 1000 {
        return object{"fill": len(value)}
    }
    return string(value)
}

func found(message *sarama.ConsumerMessage) object {
    headers := [][2]interface{}{}
    for _, header := range message.Headers {
        headers = append(headers, [2]interface{}{text(header.Key), text(header.Value)})
    }
    return object{"offset": message.Offset, "partition": message.Partition, "key": text(message.Key),
        "value": text(message.Value), "headers": headers, "time": message.Timestamp.UnixMilli()}
}

func main() {
    if os.Args[1] == "--version" {
        fmt.Println(version)
        return
    }
    sarama.Logger = log.New(os.Stderr, "sarama: ", log.LstdFlags)
    driver := driver{brokers: os.Args[1:2]}
    commands, answers := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
    for {
        next := command{Partitions: 1, Compression: "none", Seconds: 240}
        if err := commands.Decode(&next); err == io.EOF {
            return
        } else if err != nil {
            log.Fatal(err)
        }
        done, err := driver.run(next)
        answer := object{"ok": done}
        if errors.As(err, new(unsupported)) {
            answer = object{"unsupported": err.Error()}
        } else if err != nil {
            answer = object{"error": err.Error()}
        }
        if err := answers.Encode(answer); err != nil {
            log.Fatal(err)
        }
    }
}
