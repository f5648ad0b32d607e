// The client in ../c-client as a C++ class, which gets its examples from your program.
#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <stdexcept>
#include <string>
#include <utility>

extern "C" {
#include "member.h"
}

namespace umbel {

using Example = ::example; // 64 pixels from 0 to 1, and a label from 0 to 9

enum class Outcome { complete = COMPLETE, failed = FAILED_JOB, refused = MISCONFIGURED };

struct Options {
    std::string server;      // HOST:PORT
    std::string server_name; // what the server's certificate has to say
    std::string tls;         // folder with tls.crt, tls.key and ca.crt
    std::string out;         // file for the final model
    std::string power = "/sys/class/power_supply"; // where it is seen whether the device runs on battery
};

class Client {
  public:
    // Every fifth example is kept for the evaluation. Throws std::runtime_error.
    Client(Options options, std::span<const Example> examples)
        : options_(std::move(options)), certificate_(options_.tls + "/tls.crt"), member_(std::make_unique<member>()) {
        data &own = member_->data;
        if (examples.size() < HELD_OUT || examples.size() > MOST_EXAMPLES) {
            throw std::runtime_error("the device needs 5 to 2,000 examples");
        }
        for (std::size_t i = 0; i < examples.size(); i++) {
            if (examples[i].label >= CLASSES) {
                throw std::runtime_error("the label of an example is not from 0 to 9");
            }
            (i % HELD_OUT == 0 ? own.evaluation[own.evaluated++] : own.training[own.trained++]) = examples[i];
        }
        member_->device.power = options_.power.c_str();
        member_->out = options_.out.c_str();
        member_->certificate = certificate_.c_str();
        const std::string key = options_.tls + "/tls.key", authorities = options_.tls + "/ca.crt";
        const credentials files{certificate_.c_str(), key.c_str(), authorities.c_str()};
        curl_global_init(CURL_GLOBAL_DEFAULT);
        if (!http_open(&member_->http, options_.server.c_str(), options_.server_name.c_str(), &files)) {
            curl_global_cleanup();
            throw std::runtime_error(member_->http.problem);
        }
    }

    ~Client() {
        http_close(&member_->http);
        curl_global_cleanup();
    }

    Client(const Client &) = delete;
    Client &operator=(const Client &) = delete;

    // Take part until the job has ended.
    [[nodiscard]] Outcome run() { return static_cast<Outcome>(take_part(member_.get())); }

  private:
    Options options_;
    std::string certificate_;
    std::unique_ptr<member> member_;
};

} // namespace umbel
