package dev.fencelock.spring;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;

/** A row of the table {@code product}. */
@Entity
public class Product {
    @Id
    public Integer id;

    public int stock;
}
