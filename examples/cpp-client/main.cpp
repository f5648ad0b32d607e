// A device in C++: it takes part with the digits that it reads from standard input.
#include "umbel.hpp"

#include <cstdint>
#include <iostream>
#include <utility>
#include <vector>

static std::vector<umbel::Example> read(std::istream &from) {
    const std::runtime_error odd("the input has a line that is not a digit and 64 pixels from 0 to 16");
    std::vector<umbel::Example> examples;
    int label = 0;
    while (from >> label) {
        umbel::Example example{};
        if (label < 0 || label >= CLASSES) {
            throw odd;
        }
        example.label = static_cast<std::uint8_t>(label);
        for (float &pixel : example.pixels) {
            if (!(from >> pixel) || pixel < 0 || pixel > 16) {
                throw odd;
            }
            pixel /= 16;
        }
        examples.push_back(example);
    }
    if (!from.eof()) {
        throw odd;
    }
    return examples;
}

int main(int count, char **words) {
    if (count != 5) {
        std::cerr << "umbel-client HOST:PORT SERVER-NAME TLS-FOLDER MODEL-FILE < digits.txt\n";
        return 2;
    }
    try {
        umbel::Client client({.server = words[1], .server_name = words[2], .tls = words[3], .out = words[4]},
                             read(std::cin));
        const umbel::Outcome outcome = client.run();
        std::cout << (outcome == umbel::Outcome::complete ? "the job is complete\n" : "the job has failed\n");
        return std::to_underlying(outcome);
    } catch (const std::runtime_error &error) {
        std::cerr << error.what() << '\n';
        return 2;
    }
}
