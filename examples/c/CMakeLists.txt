cmake_minimum_required(VERSION 4.4)
project(examples C)
set(CMAKE_C_STANDARD 23)
set(CMAKE_C_STANDARD_REQUIRED ON)

find_package(fencelock REQUIRED)
find_package(Threads REQUIRED)

add_executable(counter counter.c)
target_link_libraries(counter PRIVATE fencelock::fencelock)

add_executable(flash_sale flash_sale.c)
target_link_libraries(flash_sale PRIVATE fencelock::fencelock Threads::Threads)
